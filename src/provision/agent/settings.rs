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
    let is_http =
        value.parse::<http::Uri>().is_ok_and(|uri| matches!(uri.scheme_str(), Some("http" | "https")));
    crate::firewall::socket_address(value)
        .filter(|_| is_http)
        .map(drop)
        .ok_or("expected http://IP-ADDRESS[:PORT]".into())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_metadata_url_needs_http_and_an_ip_address() {
        assert_eq!(super::metadata_url("http://127.0.0.1:81"), Ok(()));
        for url in ["tftp://127.0.0.1", "127.0.0.1", "http://metadata.test"] {
            assert!(super::metadata_url(url).is_err(), "{url}");
        }
    }
}
