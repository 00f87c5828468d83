//! The `provision.*` settings.

use proa_base::settings::{Program, checks, setting, switch};
use proa_boot::provisioning::PLATFORMS;

/// The address of the metadata service on all supported clouds.
pub(crate) const METADATA_URL: &str = "http://169.254.169.254";

/// The table of settings.
#[rustfmt::skip]
pub const PROGRAM: Program = Program {
    name: "proa-provision",
    cmdline: "provision",
    env: "PROVISION",
    settings: &[
        switch("enabled", "true", "apply user data on the first boot", checks::boolean),
        setting("platform", "", "aws, digitalocean, gce, hetzner, nocloud, openstack, vmware, or metal for none \
             (default: detected from DMI)", |value| one_of(value, &PLATFORMS)),
        setting("metadata-url", METADATA_URL, "base URL of the platform's metadata service", metadata_url),
        setting("metadata-access", "", "who may connect to the server of the user data: none, root or all (default: \
             none for a metadata service if the user data has a cluster key, otherwise root)",
             |value| one_of(value, &["none", "root", "all"])),
    ],
};

fn one_of(value: &str, names: &[&str]) -> Result<(), String> {
    let is_valid = value.is_empty() || names.contains(&value);
    if is_valid { Ok(()) } else { Err(format!("expected one of {}", names.join(", "))) }
}

fn metadata_url(value: &str) -> Result<(), String> {
    crate::firewall::socket_address(value).map(drop).ok_or("expected http://IP-ADDRESS[:PORT]".into())
}
