//! A machine's configuration, which `/init`, provisioning and the machine API share.

pub mod boot_parameters;
pub mod change;
pub mod data_disk;
pub mod encryption;
pub mod key_parameter;
pub mod redact;
