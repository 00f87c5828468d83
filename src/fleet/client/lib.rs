//! The portable side of fleet's API: requests and the terminal. It needs neither systemd nor Linux.

pub mod client;
pub mod terminal;

use proa_fleet_model::api::ApiError;

/// The exit status of `systemctl status`, beside its output.
pub const EXIT_STATUS: &str = "proa-exit-status";
/// Stands with the list of machines of a cluster that accepts clients without a key.
pub const OPEN: &str = "proa-open";
/// Who calls: our own fleetctl, which reads what is.
pub const OWN_CLIENT: (&str, &str) = ("user-agent", concat!("proa-fleetctl/", env!("CARGO_PKG_VERSION")));

/// Removes percent-encoding from a part of a request.
///
/// # Errors
/// 400 if the result is not UTF-8.
pub fn decode(text: &str) -> Result<String, ApiError> {
    proa_base::percent::decode(text).map_err(|message| ApiError::new(400, message))
}
