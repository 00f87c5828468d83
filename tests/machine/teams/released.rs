//! Identities next to a machine of the last release.

use proa_test_support::{namespaces::run, operator::Operator, place::Place, released, userland::Machine};

use super::BASE;

#[test]
fn the_last_release_refuses_the_new_roles_and_its_identities_keep_their_rights() {
    let Some(image) = released::in_namespaces(released::LATEST) else { return };
    let (place, old) = (Place::new(2), image.path().join("init").display().to_string());
    let (binary, key) = (place.path("machine1/proa"), place.new_key("key"));
    let mut operator = Operator::new(&place.path("home"));
    operator.names = vec!["proa-00000001".to_owned()];
    let words = "proa.network=10.99.0.0/24 etcd.discovery=lan://test?size=1 fleet.listen=0.0.0.0:49153";
    let use_old = || {
        run(&format!("mkdir -p '{}'; ln -s '{old}' '{}'", place.path("machine1").display(), binary.display()))
    };
    use_old();
    let mut machine = Machine::start(&place.network, 1, &place.path(""), words, Some(&key));
    operator.write("key.txt", &key);
    operator.run(&format!(
        "ln -s '{old}' proa-key; for role in operator viewer app; do PROA_KEY_FILE=key.txt ./proa-key issue --name $role --role $role >$role.key; done"
    ));
    // The statuses of a read and a change at each API.
    let rights = |name: &str| {
        let urls =
            "2387/v1/status 2387/v1/config 2387/fleet/v1/units 49153/fleet/v1/units 2379/v2/keys/_coreos.com";
        let curl = format!("curl -sk -o /dev/null -w '%{{http_code}} ' -E {name}.key");
        operator.attempt(&format!(
            "for it in {urls}; do {curl} https://10.99.0.1:$it || :; done
             {curl} -X DELETE https://10.99.0.1:49153/fleet/v1/stacks/blog || :; {curl} -X PUT https://10.99.0.1:2379/v2/keys/a || :"
        ))
        .1
        .replace("201", "200")
    };
    let wait_until_ready = || {
        operator.wait_for("proactl --endpoints 10.99.0.1 --identity operator.key status", &["leader"]);
        operator.wait_for(
            "fleetctl --endpoint https://10.99.0.1:49153 --identity operator.key list-machines",
            &["10.99.0.1"],
        );
    };
    wait_until_ready();
    let before = ["operator", "viewer", "app"].map(rights);
    assert!(before[0] != before[1] && before[1] != before[2], "{before:?}");
    operator.run("proactl context add test --endpoints 10.99.0.1 --identity operator.key");
    operator.expect_error("proactl identity issue dana --role deployer --project shop", "Proa 0.3");

    machine.power_cut();
    std::fs::remove_file(&binary).unwrap();
    machine.boot(&place.network);
    wait_until_ready();
    assert_eq!(["operator", "viewer", "app"].map(rights), before);
    operator.wait_for(
        "proactl identity issue dana --role deployer --project shop >dana.key && echo issued",
        &["issued"],
    );
    operator.run("proactl identity issue pia --role viewer --project shop >pia.key");
    operator.write("compose.yaml", &format!("name: shop\nservices: {{web: {{{BASE}}}}}"));
    operator.expect("fleetctl --identity dana.key up --dry-run", "shop-web");

    // An operator can force this.
    machine.power_cut();
    use_old();
    machine.boot(&place.network);
    wait_until_ready();
    for name in ["dana", "pia"] {
        let statuses = rights(name);
        assert!(statuses.split(' ').all(|it| ["000", "401", "403"].contains(&it)), "{name}: {statuses}");
    }
}
