//! The portable side of fleet's API: requests, HTTP bodies and the terminal. It needs neither systemd nor Linux.

pub mod client;
pub mod http;
pub mod terminal;

use proa_fleet_model::api::ApiError;

/// The exit status of `systemctl status`, beside its output.
pub const EXIT_STATUS: &str = "proa-exit-status";
/// Stands with the list of machines of a cluster that accepts clients without a key.
pub const OPEN: &str = "proa-open";
/// Who calls: our own fleetctl, which reads what is.
pub const OWN_CLIENT: (&str, &str) = ("user-agent", concat!("proa-fleetctl/", env!("CARGO_PKG_VERSION")));

/// Takes percent-encoding off. Source: RFC 3986, 2.1.
///
/// # Errors
/// 400 if the result is not UTF-8.
pub fn decode(text: &str) -> Result<String, ApiError> {
    let wrong = || ApiError::new(400, format!("{text:?} is not valid percent-encoded UTF-8"));
    let mut out = Vec::with_capacity(text.len());
    let mut bytes = text.bytes();
    while let Some(byte) = bytes.next() {
        if byte != b'%' {
            out.push(byte);
            continue;
        }
        let mut digit = || bytes.next().and_then(|byte| char::from(byte).to_digit(16)).ok_or_else(wrong);
        let value = digit()? * 16 + digit()?;
        out.push(u8::try_from(value).expect("two hex digits are a byte"));
    }
    String::from_utf8(out).map_err(|_| wrong())
}
