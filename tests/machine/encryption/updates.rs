//! OS updates and rollbacks of encrypted machines. Each reboot is a power cut.

use std::path::Path;
use std::time::Duration;

use proa_test_support::prerequisites::image_dir;
use proa_test_support::{publisher::Publisher, released};

use super::binding::{add_parameter, unlock};
use super::{Host, Server, TANG, check_markers, new_disks, on_machine, opens, single_site, try_tpm};
use super::{wait_until_healthy, write_markers};
use crate::unattended::site::Site;

const NEXT: &str = "1000.0.1";
const UPDATES: &str = "--set update.server=http://127.0.0.1:2388/v1/update/ --set update.good-after=5s --set update.reboot-strategy=off";

fn make_release(site: &Site, image: &Path) {
    Publisher::start(&site.operator.home).sign_with(&image.join("keys")).make(&image_dir(), NEXT, None);
}

/// Lets the machine install the release, which it does not boot yet.
fn stage(site: &Site) {
    wait_until_proven(site);
    site.operator.run(&format!("proactl update publish --yes --no-wait {NEXT}"));
    let script = "update_engine_client -check_for_update; sleep 5; update_engine_client -status";
    site.operator.wait_for(&on_machine(script), &["NEED_REBOOT"]);
}

fn wait_until_proven(site: &Site) {
    site.operator.wait_for(&on_machine("slotctl show | grep \"yes .*running\""), &["running"]);
}

/// Boots the machine with UEFI until its TPM has unlocked the disk for this slot.
fn boot(site: &Site, slot: char) -> Host {
    let host = Host::with_uefi(site, "");
    let console = host.hear("init: unlocked /var with the TPM");
    assert!(console.contains(&format!("init: slot {slot} ")), "{console}");
    host
}

fn roll_back(site: &Site) {
    wait_until_proven(site);
    site.operator
        .wait_for(&on_machine("update_engine_client -rollback && sync && echo accepted"), &["accepted"]);
}

#[test]
#[ignore = "long: make prove STAGES=measured-boot"]
fn updates_rollbacks_and_power_cuts_keep_unlocking() {
    let Some(site) = single_site(UPDATES) else { return };
    let (operator, host) = (&site.operator, Host::with_uefi(&site, ""));
    make_release(&site, &image_dir());
    host.hear("init: encrypting /var");
    wait_until_healthy(&site);
    write_markers(&site);
    stage(&site);
    drop(host);
    // The first boot of the update loses its power, so the previous release returns.
    drop(boot(&site, 'B'));
    let host = boot(&site, 'A');
    operator.wait_for("omahactl failed list", &[NEXT]);
    operator.run(&format!("proactl update retry {NEXT}"));
    stage(&site);
    // Both releases get a keyslot for the new parameters.
    operator.run("proactl config set -y --all fleet.metadata=changed=yes");
    drop(host);
    let host = boot(&site, 'B');
    roll_back(&site);
    drop(host);
    // So does the rollback.
    drop(boot(&site, 'A'));
    let _host = boot(&site, 'B');
    check_markers(&site);
    operator.wait_for("proactl disk encryption", &[" tpm\n"]);
    operator.expect(&on_machine(&try_tpm("/dev/vda9")), "refused");
    operator.expect(
        &on_machine("echo tokens=$(cryptsetup luksDump /dev/vda9 | grep -c systemd-tpm2)"),
        "tokens=2",
    );
}

#[test]
#[ignore = "long: make prove STAGES=measured-boot"]
fn a_released_disk_gains_the_binding_and_boots_after_a_rollback() {
    let Some(release) = released::unpack(released::LATEST) else { return };
    let Some(site) = single_site(&format!("--encrypt {UPDATES}")) else { return };
    let operator = &site.operator;
    operator
        .run(&format!("rm prod/proa.img; proactl init prod --image {}/proa.img", release.path().display()));
    new_disks(&site, 1);
    let host = Host::with_uefi(&site, "");
    make_release(&site, release.path());
    host.hear("init: encrypting /var");
    wait_until_healthy(&site);
    write_markers(&site);
    stage(&site);
    drop(host);

    let host = boot(&site, 'B');
    operator.wait_for("proactl doctor", &["[unbound-tpm]", "proactl reboot"]);
    operator.expect(&on_machine(&try_tpm("/dev/vda9")), "released");
    drop(host);
    let host = boot(&site, 'B');
    operator.wait_for("proactl disk encryption", &[" tpm\n"]);
    operator.expect(&on_machine(&try_tpm("/dev/vda9")), "refused");
    drop(host);
    assert!(opens(&site, 1, "prod/key.txt"));
    let host = boot(&site, 'B');
    roll_back(&site);
    drop(host);

    let host = boot(&site, 'A');
    check_markers(&site);
    operator.expect("proactl status", released::LATEST_VERSION);
    drop(host);
    assert!(opens(&site, 1, "prod/key.txt"));
}

#[test]
#[ignore = "long: make prove STAGES=measured-boot"]
fn a_tang_machine_outlasts_an_outage_and_a_rotation_but_refuses_an_edit() {
    const DEADLINE: Duration = Duration::from_secs(120);
    let flags = format!("--tang {TANG} {UPDATES} --set update.boot-deadline={}s", DEADLINE.as_secs());
    let Some(site) = single_site(&flags) else { return };
    let (operator, tang, host) = (&site.operator, Server::tang(&site), Host::power_on(&site, 1, false, ""));
    make_release(&site, &image_dir());
    wait_until_healthy(&site);
    stage(&site);
    drop((host, tang));

    let host = Host::power_on(&site, 1, false, "");
    host.fingerprint("the Tang server");
    assert_eq!(host.hear_any(&["the previous one boots next"], DEADLINE + Duration::from_secs(30)), None);
    // The server returns with new keys, and has hidden the old ones.
    operator.run("cd tang; for key in *.jwk; do mv -- $key .$key; done; /usr/libexec/tangd-keygen .");
    let _tang = Server::tang(&site);
    wait_until_proven(&site);
    operator.wait_for("proactl update status", &[&format!("1 of 1 machines run {NEXT}")]);
    assert!(!operator.run("omahactl failed list").contains(NEXT));
    operator.wait_for("proactl disk encryption", &[TANG]);
    operator.run("rm tang/.*.jwk; proactl config set -y --all firewall.cluster-networks=10.99.0.254");
    drop(host);

    add_parameter(&site, "1.disk", "proa.autologin");
    let mut host = Host::power_on(&site, 1, false, "");
    // Only a machine that has the new keys gets as far as its record.
    let fingerprint = host.fingerprint("no operator has confirmed its parameters (+proa.autologin)");
    operator.expect_error(&unlock(&fingerprint), "--confirm-parameters");
    let state = |source: &str| {
        operator.attempt(&format!("echo {{}} | socat -t 5 - TCP:10.99.0.1:2387,bind={source}")).1
    };
    operator.run("ip address add 10.99.0.253/24 dev br0");
    assert!(state("10.99.0.254").contains("public_key") && !state("10.99.0.253").contains("public_key"));
    host.type_line(&format!("confirm {}", operator.run("cat prod/key.txt")));
    host.hear("init: unlocked /var with the operator's key");
}
