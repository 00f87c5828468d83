//! A stolen machine with its TPM, and the changes that its owner makes.

use proa_test_support::console::{DRIVE_OPTIONS, UEFI};
use proa_test_support::released;

use super::{Host, TANG, WITH_BIOS, check_markers, new_disks, on_machine, single_site, try_tpm};
use super::{wait_until_healthy, write_markers};
use crate::unattended::site::Site;

const CHANGED: &str =
    "the TPM does not unlock it: the firmware, the boot program, the release or the parameters";

/// Adds a line to `cmdline.txt` on a disk that is powered off.
pub(super) fn add_parameter(site: &Site, disk: &str, parameter: &str) {
    site.operator.run(&format!(
        "(mtype -i {disk}@@1M ::cmdline.txt; echo; echo {parameter}) >edited; mcopy -o -i {disk}@@1M edited ::cmdline.txt"
    ));
}

pub(super) fn unlock(fingerprint: &str) -> String {
    format!("proactl disk unlock 10.99.0.1 --key-file prod/key.txt --fingerprint {fingerprint}")
}

/// Boots 0.2.0, which leaves Proa's PCR untouched, with a root shell on the machine's TPM, and replays the events of
/// the machine's own boot.
fn boot_another_system(site: &Site, image: &std::path::Path, events: &str) {
    site.operator.run(&format!("cp --sparse=always {}/proa.img 2.disk; cp -r 1.tpm 2.tpm", image.display()));
    add_parameter(site, "2.disk", "proa.autologin proa.ntp=false");
    let offset = super::STATE_MIB;
    let stolen = format!("-drive file=HOME/1.disk,format=raw,if=virtio,offset={offset}M,{DRIVE_OPTIONS}");
    let mut thief = Host::power_on(site, 2, true, &format!("-bios {UEFI} {stolen}"));
    thief.log_in();
    for digest in events.lines() {
        let command = format!("800200000041000001820000000f0000000940000009000000000000000001000b{digest}");
        thief.run_all(&format!("printf $(echo {command} | sed 's/../\\\\x&/g') >/dev/tpm0; sleep 1"));
    }
    let replayed = thief.run_all("cat /sys/class/tpm/tpm0/pcr-sha256/15");
    let expected = site.operator.run(&format!(
        "value=$(printf %064d 0); for digest in {}; do
             value=$(printf $(echo $value$digest | sed 's/../\\\\x&/g') | sha256sum | cut -c -64)
         done; echo $value",
        events.replace('\n', " ")
    ));
    assert_eq!(replayed.to_lowercase(), expected);
    assert!(thief.run_all(&try_tpm("/dev/vdb")).ends_with("refused"));
    // The same command works for a key that is sealed to this system.
    thief.run_all(
        "truncate -s 20M /tmp/own; echo a >/tmp/key
         cryptsetup luksFormat -q --pbkdf pbkdf2 --pbkdf-force-iterations 1000 /tmp/own /tmp/key
         systemd-cryptenroll --unlock-key-file /tmp/key --tpm2-device auto --tpm2-pcrs 2+4+9+12+15 /tmp/own",
    );
    assert!(thief.run_all(&try_tpm("/tmp/own")).ends_with("released"));
}

#[test]
#[ignore = "long: make prove STAGES=measured-boot"]
fn a_thief_gets_no_key_and_the_operator_binds_the_machine_again() {
    let Some(other_system) = released::unpack(released::LATEST) else { return };
    let Some(site) = single_site("") else { return };
    let (operator, host) = (&site.operator, Host::with_uefi(&site, ""));
    host.hear("init: encrypting /var");
    wait_until_healthy(&site);
    write_markers(&site);
    // An edit at the machine's own shell is the operator's.
    operator.run(&on_machine(
        "mount -o remount,rw /boot; echo fleet.metadata=edited=yes >>/boot/cmdline.txt; mount -o remount,ro /boot",
    ));
    let trust =
        "jq -r \"select(.parameters | length == 1) | .parameters[0]\" /var/lib/proa/encryption/trust.json";
    operator.wait_for(&on_machine(trust), &["edited=yes"]);
    let events = operator.run(&on_machine(&format!(
        "printf \"proa slot %s\" $(jq -r .root_hash /run/proa/boot.json) | sha256sum | cut -c -64
         printf \"proa parameters %s\" \"$({trust})\" | sha256sum | cut -c -64; sync"
    )));
    drop(host);
    let host = Host::with_uefi(&site, "");
    host.hear("init: unlocked /var with the TPM");
    drop(host);

    boot_another_system(&site, other_system.path(), &events);

    operator.run("mcopy -o -i 1.disk@@1M ::cmdline.txt confirmed");
    add_parameter(&site, "1.disk", "proa.autologin");
    let host = Host::with_uefi(&site, "");
    operator.expect_error(
        &unlock(&host.fingerprint(CHANGED)),
        "no operator has confirmed its parameters (+proa.autologin)",
    );
    operator.expect_error("proactl status", "is locked");
    drop(host);

    operator.run(
        "mcopy -o -i 1.disk@@1M confirmed ::cmdline.txt; mcopy -o -i 1.disk@@1M ::EFI/BOOT/BOOTX64.EFI program
         printf console=tty1 | dd of=program bs=1 conv=notrunc status=none seek=$(grep -abom1 console=tty0 program | head -n 1 | cut -d: -f1)
         mcopy -o -i 1.disk@@1M program ::EFI/BOOT/BOOTX64.EFI",
    );
    // To the machine, a card with an option ROM is new firmware.
    let card = "-device e1000";
    let host = Host::with_uefi(&site, "");
    host.fingerprint(CHANGED);
    drop(host);
    let host = Host::with_uefi(&site, card);
    let unlock = unlock(&host.fingerprint(CHANGED));
    operator.expect(&format!("{unlock} --confirm-parameters"), "Changed parameters: (+console=tty1)");
    check_markers(&site);
    operator.expect("proactl logs -k -n 2000", "an operator has confirmed the parameters (+console=tty1)");
    operator.wait_for("proactl disk encryption", &[" tpm\n"]);
    drop(host);
    Host::with_uefi(&site, card).hear("init: unlocked /var with the TPM");
}

#[test]
#[ignore = "long: make prove STAGES=measured-boot"]
fn a_request_that_cannot_be_met_stops_the_machine_and_the_default_does_not() {
    let Some(site) = single_site("") else { return };
    let (operator, host) = (&site.operator, Host::power_on(&site, 1, true, ""));
    wait_until_healthy(&site);
    operator.expect("proactl disk encryption", "(not encrypted)");
    operator.run(&on_machine("sync"));
    drop(host);
    add_parameter(&site, "1.disk", &format!("proa.tang={TANG}"));
    Host::power_on(&site, 1, true, "").hear("has stopped: cannot encrypt /var, because it has been in use");

    new_disks(&site, 1);
    operator.run("mdel -i 1.disk@@1M ::user-data");
    add_parameter(&site, "1.disk", "proa.encrypt");
    let refusal = Host::power_on(&site, 1, true, "").hear("to protect only a removed disk");
    let allowance = WITH_BIOS.rsplit(' ').next().unwrap();
    assert!(refusal.contains("a BIOS does not measure the boot") && refusal.contains(allowance), "{refusal}");
    add_parameter(&site, "1.disk", allowance);
    Host::power_on(&site, 1, true, "").hear("init: ready after");
    Host::power_on(&site, 1, true, "").hear("init: unlocked /var with the TPM");
}
