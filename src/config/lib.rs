//! A machine's configuration, which `/init`, provisioning and the machine API share.

pub mod change;
pub mod encryption;
pub mod key_parameter;
pub mod redact;
