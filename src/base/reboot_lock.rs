//! The records beside the reboot lock. locksmithd writes them, and the store reads them to tell a reboot from a failure.

/// The prefix of their keys.
pub const PREFIX: &str = "/proa/reboot/";

/// The part of an intent that the store depends on.
#[derive(serde::Deserialize)]
pub struct Intent {
    /// The ID of the machine's member, or 0.
    #[serde(default)]
    pub member: u64,
}

/// The key of a machine's lease.
pub fn holder_key(machine: &str) -> String {
    format!("{PREFIX}holders/{machine}")
}

/// The key of a machine's intent.
pub fn intent_key(machine: &str) -> String {
    format!("{PREFIX}intents/{machine}")
}
