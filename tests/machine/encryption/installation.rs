//! The manual's encrypted installation from the ISO.

use proa_test_support::page::script;

use super::{Host, opens, wait_until_healthy};
use crate::unattended::INSTALLED;
use crate::unattended::site::{CDROM, Site};

#[test]
#[ignore = "long: make prove STAGES=encryption"]
fn a_machine_installs_and_encrypts_itself_with_nothing_typed() {
    let flags =
        script("docs/encryption.md", "proactl init", &[("proactl init prod", ""), ("build/media", "media")]);
    let Some(site) = Site::start(&format!("--size 1 {flags}")) else { return };
    site.operator.run("truncate -s 3G 1.disk");
    let host = Host::with_uefi(&site, &CDROM.replace("FILE", "HOME/prod/proa.iso"));
    host.hear(INSTALLED);
    host.hear("init: rebooting from the installed disk");
    host.hear("init: encrypting /var");
    wait_until_healthy(&site);
    site.operator.wait_for("proactl disk encryption | grep -v unbound", &[" tpm"]);
    drop(host);
    Host::with_uefi(&site, "").hear("init: unlocked /var with the TPM");
    assert!(opens(&site, 1, "prod/key.txt"));
}
