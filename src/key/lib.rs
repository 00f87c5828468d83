//! A cluster's key, and all that follows from it.
//!
//! Machines that have the same key make the same certificate authority of it, byte
//! for byte, and each issues itself what it shows to the others. So there is nothing to
//! hand out, to renew or to lose but the key.
//!
//! Machine certificates do not expire, because a wrong clock must not lock a machine out. Users' identities do.

mod authority;
mod cipher;
mod credentials;
mod disk;
mod file;
mod inventory;
pub mod kept;
mod out;
mod pair;
mod role;
mod seal;
mod secret;

pub use authority::{
    Authority, Identity, MACHINE_HOST, Person, certificate_fingerprint, key_of_authority, made_unix_s,
};
pub use cipher::CipherKey;
pub use credentials::{MAX_CREDENTIAL_BYTES, role_in};
pub use disk::{UnlockKey, fingerprint, seal_recovery_key};
pub use file::{BadFile, Keys};
pub use inventory::{BadName, IDENTITIES_PREFIX, IdentityRecord, Sighting, check_name, revocation_warning};
pub use out::{OUT_PREFIX, RETIRED_MACHINE, ShutOut};
pub use pair::{BadPublicKey, PublicKey};
pub use role::{BadRole, Role};
pub use seal::TAG_BYTES;
pub use secret::{BadKey, ClusterKey};

/// The part of the store that is reserved for Proa, including what other releases keep there.
pub const RESERVED_PREFIX: &str = "/proa/";
/// Followed by a machine ID: a marker for each machine that has a key and still accepts clients without one.
pub const OPEN_PREFIX: &str = "/proa/open/";
