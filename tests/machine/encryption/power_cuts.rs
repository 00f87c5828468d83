//! Power cuts at random times during the first boot and during key rotations.

use std::time::Duration;

use proa_test_support::console::PATIENCE;

use super::powered::{Powered, seeded};
use super::{Server, WITH_BIOS, new_disks, on_machine, opens, search, single_site, wait_until_healthy};

const CUTS: usize = 10;

/// Steps of the first boot, and the milliseconds that each takes without KVM. Three disks share them.
const STEPS: [(&str, u64); CUTS] = [
    ("reading the user data", 2000),
    ("init: encrypting /var", 2000),
    ("init: encrypting /var", 8000),
    ("provision: encrypting /dev/vdb", 2000),
    ("provision: writing the configuration", 1500),
    ("rebooting to encrypt", 300),
    ("init: machine ", 500),
    ("provision: formatting /dev/mapper", 1000),
    ("provision: applied", 3000),
    ("provision: applied", 6000),
];

#[test]
#[ignore = "long: make nightly STAGES=encryption"]
fn ten_cuts_during_the_first_boot_lose_no_key() {
    let Some(site) = single_site(WITH_BIOS) else { return };
    let mut random = seeded();
    for steps in [&STEPS[..5], &STEPS[5..9], &STEPS[9..]] {
        new_disks(&site, 1);
        for (step, duration_ms) in steps {
            let machine = Powered::on(&site);
            // The previous cut may have come after this step.
            let seen = machine.host.hear_any(&[*step, "provision: applied", "Multi-User System"], PATIENCE);
            let delay = Duration::from_millis(random.u64(..*duration_ms));
            println!("{delay:?} after {:?}", seen.expect("the boot has stopped"));
            std::thread::sleep(delay);
            machine.cut(&mut random);
        }
        let machine = Powered::on(&site);
        wait_until_healthy(&site);
        site.operator.run(&on_machine("systemctl start /srv/data; grep s3cret /etc/app/token"));
        machine.cut(&mut random);
        assert!(opens(&site, 1, "prod/key.txt"));
        assert_eq!(search(&site, 1), [""; 0]);
    }
}

#[test]
#[ignore = "long: make nightly STAGES=encryption"]
fn ten_cuts_during_key_rotations_leave_a_disk_that_the_machines_key_unlocks() {
    let Some(site) = single_site(WITH_BIOS) else { return };
    let (operator, mut random, mut machine) = (&site.operator, seeded(), Powered::on(&site));
    wait_until_healthy(&site);
    operator.run("cp prod/key.txt 0-key.txt");
    let mut target = 1;
    let rotate = |target| format!("proactl key rotate --yes --key-file {target}-key.txt");
    for round in 0..CUTS {
        operator.attempt(": >servers.log");
        let rotation = Server::start(&site, &format!("exec {}", rotate(target)));
        // The first step adds a keyslot, and the third removes one.
        let step = if round % 2 == 0 { "Replace the key" } else { "2/3\\|3/3" };
        operator.run(&format!(
            "timeout 90 sh -c \"until grep -q '{step}\\|already\\|Keep ' servers.log; do sleep 0.05; done\""
        ));
        std::thread::sleep(Duration::from_millis(random.u64(..6000)));
        machine.cut(&mut random);
        drop(rotation);
        let opening = Vec::from_iter(
            [target - 1, target].into_iter().filter(|it| opens(&site, 1, &format!("{it}-key.txt"))),
        );
        machine = Powered::on(&site);
        machine.host.hear("init: unlocked /var with the TPM");
        wait_until_healthy(&site);
        let keys = operator.run(&on_machine("cat /var/lib/proa/key"));
        let own = keys.lines().next().unwrap();
        assert!(
            opening.iter().any(|it| operator.run(&format!("cat {it}-key.txt")) == own),
            "round {round}: {opening:?}"
        );
        if keys == operator.run(&format!("cat {target}-key.txt")) {
            operator.run(&rotate(target));
            target += 1;
        }
    }
    operator.run(&rotate(target));
    machine.cut(&mut random);
    assert!(
        opens(&site, 1, &format!("{target}-key.txt")) && !opens(&site, 1, &format!("{}-key.txt", target - 1))
    );
}
