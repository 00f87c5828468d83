//! One machine with UEFI, a TPM, a data disk and the default settings, from its first boot to its retirement.

use crate::operations::outages;

use super::{
    Host, check_markers, on_machine, opens, search, single_site, try_tpm, wait_until_healthy, write_markers,
};

#[test]
fn a_tpm_unlocks_the_disks_and_the_cluster_key_recovers_them() {
    let Some(site) = single_site("") else { return };
    let (operator, host) = (&site.operator, Host::with_uefi(&site, ""));
    host.hear("init: encrypting /var");
    wait_until_healthy(&site);
    write_markers(&site);
    operator.wait_for("proactl disk encryption", &[" tpm\n", " data1 "]);
    operator.expect(&on_machine(&try_tpm("/dev/vda9")), "refused");
    operator.expect_error("proactl config set --all proa.encrypt=false", "cannot be decrypted");
    operator.expect_error("proactl config set --all update.proxy=http://a:b@c", "contains a credential");
    operator.expect_error("proactl auth disable --yes", "needs the cluster key for recovery");
    operator.run("proactl key rotate --yes --key-file new-key.txt");
    let Some((browser, dashboard)) = outages::start(operator) else { return };
    browser.wait_for_text("all healthy");
    drop(host);
    assert_eq!(search(&site, 1), [""; 0]);
    assert!(opens(&site, 1, "new-key.txt") && !opens(&site, 1, "prod/key.txt"));

    // The TPM is cleared, and the operator tries the old key on the boot partition.
    operator.run("rm -r 1.tpm; mcopy -i 1.disk@@1M prod/key.txt ::");
    let host = Host::with_uefi(&site, "");
    let fingerprint = host.fingerprint("the TPM does not unlock it");
    operator.expect_error("proactl status", "10.99.0.1:2387 is locked: the TPM does not unlock it");
    outages::check(&browser, "locked", || browser.wait_for_text("is locked"), outages::ALL_WELL, true);
    drop((browser, dashboard));
    let unlock = |flags: &str| format!("proactl disk unlock 10.99.0.1 {flags}");
    operator.expect_error(&unlock("--key-file new-key.txt"), "no key was sent");
    operator
        .expect_error(&unlock("--key-file new-key.txt --fingerprint aaaa-aaaa"), "the fingerprint differs");
    operator.expect_error(
        &unlock(&format!("--key-file prod/key.txt --fingerprint {fingerprint}")),
        "needs the cluster key",
    );
    operator.run(&unlock(&format!("--key-file new-key.txt --fingerprint {fingerprint}")));
    check_markers(&site);
    operator.wait_for("proactl disk encryption", &[" tpm\n"]);
    drop(host);
    assert!(opens(&site, 1, "new-key.txt") && !opens(&site, 1, "prod/key.txt"));

    operator.run("for disk in plain kept; do mkdir $disk; echo old-$disk >$disk/file; mkfs.ext4 -qd $disk 1.$disk 8M; done");
    let drives = ["plain", "kept"].map(|it| format!("-drive file=HOME/1.{it},format=raw,if=virtio"));
    let host = Host::with_uefi(&site, &drives.join(" "));
    host.hear("init: unlocked /var with the TPM");
    wait_until_healthy(&site);
    operator.expect(&on_machine("cryptsetup luksDump /dev/vda9 | grep -c \": luks2$\""), "3");
    operator
        .run(&on_machine("mkdir /srv/plain /srv/kept; mount /dev/vdc /srv/plain; mount /dev/vdd /srv/kept"));
    let retire = "proactl retire -m 10.99.0.1 --yes --discard db --keep-disk";
    operator.expect_error(&format!("{retire} /srv/keep"), "has no data disk /srv/keep");
    operator.expect(&format!("{retire} /srv/kept"), "ERASE THE DATA DISK /dev/vdc (/srv/plain)");
    host.hear("erasing its disk");
    let start = std::time::Instant::now();
    host.hear("the disk is erased");
    println!("erased in {:.1?}", start.elapsed());
    operator.run(&format!("cmp -i {}M:0 -n 16M 1.disk /dev/zero", super::STATE_MIB));
    operator.run("cmp -n 16M 1.data /dev/zero; cmp -n 8M 1.plain /dev/zero; grep -qa old-kept 1.kept");
}
