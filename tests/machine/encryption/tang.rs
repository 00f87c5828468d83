//! One machine without a TPM, on a network without DHCP.

use proa_test_support::page::script;

use super::{Host, Server, TANG, on_machine, search, wait_until_healthy};
use crate::unattended::site::Site;

#[test]
#[ignore = "long: make prove STAGES=encryption"]
fn tang_unlocks_the_disk_and_the_console_does_while_it_is_down() {
    let Some(site) = Site::start(&format!("--size 1 --tang {TANG}")) else { return };
    let operator = &site.operator;
    operator.run("grep proa.encrypt=tang prod/user-data");
    // Only the user data tells the address, and it is in a file that is later inside the locked disk.
    let network = r"[Match]\nName=eth0\n[Network]\nAddress=10.99.0.1/24\n";
    operator.write(
        "more",
        &format!("write_files: [{{path: /etc/systemd/network/lan.network, content: \"{network}\"}}]\n"),
    );
    operator.run("cat more >>prod/user-data; proactl init prod --image media/../proa.img; mv prod/proa.img 1.disk; truncate -s 100M 1.data");
    let host = Host::power_on(&site, 1, false, "");
    host.hear("has stopped: cannot encrypt /var: cannot use the Tang server");
    operator.expect_error("proactl status", "has stopped: cannot encrypt /var");
    let tang = Server::tang(&site);
    wait_until_healthy(&site);
    operator.wait_for("proactl disk encryption", &[TANG]);
    operator.run(&on_machine(&script("docs/encryption.md", "encrypt-disk", &[("/dev/sdb", "/dev/vdb")])));
    operator.run(&on_machine("echo file-on-a-data-disk >/srv/data/file; sync"));
    drop((host, tang));
    assert_eq!(search(&site, 1), [""; 0]);

    let mut host = Host::power_on(&site, 1, false, "");
    host.fingerprint("the Tang server");
    host.type_line(&operator.run("proa-key generate"));
    host.hear("init: wrong key");
    let key = operator.run("cat prod/key.txt");
    host.type_line(&key.to_uppercase());
    assert!(!host.hear("init: unlocked /var with the operator's key").contains(&key.to_uppercase()));
    operator.wait_for(&on_machine("cat /srv/data/file"), &["file-on-a-data-disk"]);
    operator.wait_for("proactl doctor", &["will be locked after its next boot"]);

    let _tang = Server::tang(&site);
    drop(host);
    Host::power_on(&site, 1, false, "").hear("init: unlocked /var with a Tang server");
}
