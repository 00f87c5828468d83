//! Translates cloud-config, Ignition and platform metadata to one machine [`Config`].
//!
//! A [`Loader`] decodes each input, detects its format and follows its includes. Every key is honoured,
//! reported as having no effect, or refused with its position. Messages do not quote contents or credentials.

mod accounts;
mod addresses;
mod builder;
mod cloud_config;
mod config;
mod encoding;
mod encryption;
mod exposure;
mod files;
mod ignition;
mod loader;
mod meta_data;
mod mime;
mod network;
mod parameters;
mod reader;
mod remote;
mod scripts;
mod shell;
mod storage;
mod syntax;
mod units;

pub use addresses::{Interfaces, NoAddress};
pub use config::{
    Addresses, Config, Content, Entry, Group, Kind, SUDO_GROUPS, Unit, User, has_variables, sudoers_file,
};
pub use encoding::MAX_INPUT_BYTES;
pub use loader::{Fetch, Loaded, Loader};
pub use parameters::are_exclusive;
pub use proa_compose::Diagnostic;
pub use proa_fleet_model::service::container::SecretBytes;
pub use remote::Remote;
pub use storage::{Disk, Extent, Filesystem, Luks, Partition, Storage};

type Result<T = (), E = Diagnostic> = std::result::Result<T, E>;
