//! Which errors count against a release.

use crate::error_code::ErrorCode;

/// What an error says against the release.
pub(super) enum Against {
    /// It is about the network, the disk, the keys or the policy of one machine.
    Nothing,
    /// What arrived or was written is not what was published. A bad line, memory or disk does
    /// that as well, so one machine's word is not enough.
    Doubt,
    /// It did not run well.
    Proof,
}

pub(super) fn against_release(error: ErrorCode) -> Against {
    use ErrorCode as E;
    match error {
        E::Request
        | E::DownloadTransfer
        | E::InstallDeviceOpen
        | E::KernelDeviceOpen
        | E::Write
        | E::StateInitialisation
        | E::EmptyResponse
        | E::XmlParse
        // Of keys that this machine's image has or has not: nothing was written.
        | E::MetadataSignature
        // The download does not begin as the payload does, and nothing was written. CoreOS and earlier
        // releases report a login page in this way.
        | E::BadMagic
        | E::MetadataSignatureMismatch
        | E::IgnoredPolicy
        | E::DeferredPolicy
        | E::Http
        | E::DeferredBackOff
        | E::HttpStatus(_) => Against::Nothing,
        E::Success | E::Generic | E::PostInstall | E::Rollback | E::Other(_) => Against::Proof,
        _ => Against::Doubt,
    }
}
