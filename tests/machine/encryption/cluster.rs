//! Three encrypted machines with 512 MiB, of which the third has no TPM.

use proa_test_support::demo::visits;
use proa_test_support::prerequisites::image_dir;
use proa_test_support::publisher::make_slot;

use super::{Host, Server, TANG, opens, search};
use crate::unattended::site::Site;

fn power_on(site: &Site, number: usize) -> Host {
    Host::power_on(site, number, number < 3, "")
}

fn visit(site: &Site) -> usize {
    visits(&site.operator.wait_for("curl -sm 20 10.99.0.1:8080 | grep 'Visits: [0-9]'", &["Visits: "]))
        .unwrap()
}

#[test]
#[ignore = "long: make nightly STAGES=encryption-outages"]
fn a_cluster_returns_from_a_power_failure_and_recovers_a_machine_that_missed_a_rotation() {
    let Some(site) = Site::start(&format!(
        "--set proa.encrypt=true --set proa.unbound-tpm --tang {TANG} --image media/../proa.img"
    )) else {
        return;
    };
    let (operator, tang) = (&site.operator, Server::tang(&site));
    // The machines start with a newer release, so that the failure can also interrupt a rollback.
    make_slot(&image_dir(), "1000.0.1", None, &operator.home.join("slot"));
    operator.run("dd if=slot of=prod/proa.img bs=1M seek=769 conv=notrunc status=none; cgpt add -i 4 -P 9 -S 1 prod/proa.img
         for n in 1 2 3; do cp --sparse=always prod/proa.img $n.disk; truncate -s 4G $n.disk; done");
    let hosts = [1, 2, 3].map(|number| power_on(&site, number));
    site.run_application();
    let counted = visit(&site);
    operator.expect("proactl status | grep -c 1000.0.1", "3");
    operator.run("proactl exec --all sh -c 'update_engine_client -rollback && sync'");
    drop(hosts);
    let [first, second, third] = [1, 2, 3].map(|number| power_on(&site, number));
    first.hear("init: unlocked /var with the TPM");
    second.hear("init: unlocked /var with the TPM");
    third.hear("init: unlocked /var with a Tang server");
    assert!(visit(&site) > counted);
    operator
        .wait_for("proactl status | grep ' 0[.][0-9.]* .* healthy$' | wc -l | sed s/^/count=/", &["count=3"]);

    // The third machine misses a rotation, and returns while Tang is down and the old key is lost.
    drop((third, tang));
    operator.run("proactl key rotate --yes --key-file new-key.txt");
    assert!(opens(&site, 3, "prod/key.txt") && !opens(&site, 3, "new-key.txt"));
    let third = power_on(&site, 3);
    let fingerprint = third.fingerprint("the Tang server");
    operator.wait_for("proactl status | grep 10.99.0.3", &[" locked"]);
    operator.wait_for("proactl doctor", &["[locked-machine]"]);
    operator.expect(
        &format!("proactl disk unlock 10.99.0.3 --fingerprint {fingerprint}"),
        "missed a key rotation",
    );
    operator.wait_for("proactl key readmit --yes --key-file new-key.txt 10.99.0.3", &["rejoins the cluster"]);
    operator.wait_for("proactl status | grep ' healthy$' | wc -l | sed s/^/count=/", &["count=3"]);
    assert!(visit(&site) > counted + 1);
    drop((first, second, third));
    for number in 1..=3 {
        assert!(opens(&site, number, "new-key.txt") && !opens(&site, number, "prod/key.txt"));
        assert_eq!(search(&site, number), [""; 0]);
    }
}
