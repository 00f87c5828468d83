//! An encrypted disk in the wrong machine, and under releases that cannot unlock it.

use proa_test_support::page::script;
use proa_test_support::prerequisites::image_dir;
use proa_test_support::publisher::make_slot;
use proa_test_support::released;

use super::{Host, MARKERS, STATE_MIB, Server, TANG, WITH_BIOS};
use super::{
    check_markers, new_disks, on_machine, opens, search, single_site, wait_until_healthy, write_markers,
};
use crate::unattended::site::Site;

/// An encrypted machine with data, powered off.
fn installed() -> Option<Site> {
    let site = single_site(&format!("{WITH_BIOS} --set update.boot-deadline=45s"))?;
    let _host = Host::power_on(&site, 1, true, "");
    wait_until_healthy(&site);
    write_markers(&site);
    Some(site)
}

#[test]
#[ignore = "long: make prove STAGES=encryption"]
fn the_disks_open_in_other_machines_and_the_search_finds_everything_on_an_unencrypted_one() {
    let Some(site) = installed() else { return };
    let operator = &site.operator;
    // Another MAC address, and no TPM.
    operator.run("mv 1.disk 2.disk; mv 1.data 2.data");
    let host = Host::power_on(&site, 2, false, "");
    let fingerprint = host.fingerprint("this machine has no TPM 2.0");
    operator.run(
        &(script("docs/encryption.md", "disk unlock", &[("10.0.0.13", "10.99.0.2")]).trim().to_owned()
            + " --fingerprint "
            + &fingerprint),
    );
    check_markers(&site);
    operator.wait_for("proactl disk encryption", &["(only an operator)"]);
    drop(host);

    new_disks(&site, 1);
    let host = Host::power_on(&site, 1, false, "");
    host.hear("has stopped: cannot encrypt /var: this machine has no TPM 2.0");
    drop(host);
    operator.run("sed -i /proa.encrypt/d prod/user-data; rm prod/proa.img; proactl init prod --image media/../proa.img");
    new_disks(&site, 1);
    let _host = Host::power_on(
        &site,
        1,
        false,
        &format!("-drive file=HOME/2.disk,format=raw,if=virtio,offset={STATE_MIB}M"),
    );
    wait_until_healthy(&site);
    write_markers(&site);
    operator.expect_error("proactl config set --all proa.encrypt=true", "only at its first boot");
    operator.expect(&on_machine("df -BG --output=size /var"), "2G");
    assert_eq!(search(&site, 1).len(), MARKERS.len() + 1);
    operator.run("proactl cp prod/key.txt 10.99.0.1:/root/key.txt");
    let open = script(
        "docs/encryption.md",
        "cryptsetup open",
        &[("/dev/sdb9", "/dev/vdc"), ("prod/key.txt", "/root/key.txt")],
    );
    operator.expect(
        &on_machine(&format!("{open}\ncat /mnt/lib/containers/storage/volumes/db/_data/file")),
        MARKERS[1],
    );
}

#[test]
#[ignore = "long: make prove STAGES=encryption"]
fn no_release_or_repair_harms_a_disk_that_it_cannot_unlock() {
    let Some(site) = installed() else { return };
    let operator = &site.operator;
    let try_slot = |file: &str| {
        operator.run(&format!("dd if={file} of=1.disk bs=1M seek=769 conv=notrunc status=none; cgpt add -i 4 -P 9 -T 1 -S 0 1.disk"));
    };
    let checksum =
        || operator.run(&format!("tail -c +{} 1.disk | head -c 1300M | cksum", (STATE_MIB << 20) + 1));
    if let Some(image) = released::unpack(released::FIRST_WITH_SERVICES) {
        operator.run(&format!(
            "image={}/proa.img; sectors() {{ cgpt show -i 3 $1 $image; }}
             dd if=$image of=released bs=1M iflag=skip_bytes,count_bytes skip=$(($(sectors -b) * 512)) count=$(($(sectors -s) * 512))",
            image.path().display()
        ));
        try_slot("released");
        let before = checksum();
        Host::power_on(&site, 1, true, "").hear("has no state partition");
        assert_eq!(checksum(), before);
    }

    make_slot(&image_dir(), "1000.0.1", Some("tpm-broken"), &operator.home.join("slot"));
    try_slot("slot");
    let host = Host::power_on(&site, 1, true, "");
    host.hear("this release cannot unlock /var, so the previous one boots next");
    host.hear("init: unlocked /var with the TPM");
    check_markers(&site);
    drop(host);

    // Both copies of the header are damaged. Later they are restored, but not the partition's type.
    let zero = format!("dd of=1.disk bs=1K seek={} count=128 conv=notrunc status=none", STATE_MIB << 10);
    assert!(opens(&site, 1, "prod/key.txt"));
    operator.run(&format!("{zero} if=/dev/zero"));
    let before = checksum();
    Host::power_on(&site, 1, true, "").hear("cannot read the LUKS2 header of /var");
    assert_eq!(checksum(), before);
    operator.run(&format!("{zero} if=header; cgpt add -i 9 -t 4d21b016-b534-45c2-a9fb-5c16e091fd2d 1.disk"));
    let _host = Host::power_on(&site, 1, true, "");
    check_markers(&site);
}

#[test]
#[ignore = "long: make prove STAGES=encryption"]
fn a_wrong_address_does_not_keep_a_machine_from_its_tang_server() {
    let Some(site) = single_site(&format!("--tang {TANG}")) else { return };
    let (operator, _tang, host) = (&site.operator, Server::tang(&site), Host::power_on(&site, 1, false, ""));
    wait_until_healthy(&site);
    let wrong = format!("proactl config set -y --all --timeout 60s proa.tang={TANG}#{}", "a".repeat(43));
    operator.expect_error(&wrong, "may lack a key with this thumbprint");
    operator.wait_for("proactl status", &[" healthy"]);
    operator.run(&format!(
        "proactl config set -y --all proa.tang={TANG}#$(jose jwk thp -i $(grep -l ES512 tang/*))"
    ));
    operator.wait_for(
        &on_machine("cryptsetup luksDump /dev/vda9 | grep -c clevis | sed s/^/tokens=/"),
        &["tokens=1"],
    );
    let change =
        "exec proactl config set -y --all --timeout 30s ip=10.98.0.1::10.98.0.254:255.255.255.0::eth0:off";
    let _change = Server::start(&site, change);
    host.hear("init: trying another network configuration");
    host.hear("init: unlocked /var with a Tang server");
    host.hear("init: unlocked /var with a Tang server");
    wait_until_healthy(&site);
    operator.run(&on_machine("! grep 10.98 /boot/cmdline.txt"));
}
