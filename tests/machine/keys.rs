//! Three machines that run units and take writes, while they are closed and get another key as the
//! manual says.

use std::collections::BTreeMap;

use proa_test_support::etcd::wait_for;
use proa_test_support::place::{Place, said, write_meanwhile};
use proa_test_support::prerequisites::{as_root_in_namespaces, has_image};
use proa_test_support::userland::Machine;

const STRANGER: usize = 4;
const PUT: &str = "etcdctl --endpoints=http://10.99.0.1:2379,http://10.99.0.2:2379,http://10.99.0.3:2379 \
                   --command-timeout=30s put w 1";
/// One on each machine, and one wherever there is room.
const UNITS: [(&str, &str); 2] = [
    ("each.service", "[Service]\nExecStart=/usr/bin/sleep infinity\n[X-Fleet]\nGlobal=true\n"),
    ("one.service", "[Service]\nExecStart=/usr/bin/sleep infinity\n"),
];

/// By machine and unit: the process, how often systemd has started the unit again, and since when it runs.
type Running = BTreeMap<(usize, &'static str), String>;

fn running(machines: &[Machine]) -> Running {
    let show = "systemctl show -P MainPID -P NRestarts -P ActiveEnterTimestampMonotonic";
    let all = machines.iter().enumerate().flat_map(|(at, machine)| {
        UNITS.map(|(name, _)| ((at + 1, name), machine.ask(&format!("{show} {name}")).replace('\n', " ")))
    });
    all.filter(|(_, state)| !state.starts_with("0 ")).collect()
}

/// Gives each machine these keys, the next one when the store of the one before has a leader again.
fn give(machines: &[Machine], keys: &str) {
    for machine in machines {
        machine.ask(&format!("printf {keys} | proa-key set"));
        machine.wait_for("etcdctl endpoint health");
    }
}

#[test]
#[ignore = "long: make prove"]
fn no_unit_notices_that_its_cluster_gets_a_key() {
    if !has_image() || !as_root_in_namespaces() {
        return;
    }
    let place = Place::new(4);
    let [first, next] = ["first", "next"].map(|name| place.new_key(name));
    let words =
        "proa.open proa.network=10.99.0.0/24 etcd.discovery=lan://demo?size=3 fleet.listen=0.0.0.0:49153";
    let machines = [1, 2, 3].map(|n| Machine::start(&place.network, n, &place.path(""), words, None));
    machines[0].wait_for("fleetctl list-machines --no-legend | grep -c . | grep 3");
    for (name, text) in UNITS {
        machines[0]
            .ask(&format!("printf '{}' >/run/{name}; fleetctl start /run/{name}", text.replace('\n', "\\n")));
    }
    let before = wait_for("four units", || Some(running(&machines)).filter(|running| running.len() == 4));

    let far = ["etcdctl", "--endpoints=http://10.99.0.2:2379", "get", "w"];
    for (keys, is_open) in [
        (format!("{first},open"), true),
        (first.clone(), false),
        (format!("{first},{next}"), false),
        (format!("{next},{first}"), false),
        (next.clone(), false),
    ] {
        write_meanwhile(|| machines[0].run(PUT), || give(&machines, &keys));
        // A member that has just begun anew may have no answer yet.
        let want = if is_open { "w\n1" } else { "client certificate required" };
        wait_for(want, || said(&place.ask(STRANGER, None, &far)).contains(want).then_some(()));
        assert_eq!(running(&machines), before, "a unit has noticed");
    }
    wait_for("a member that has read its key again", || {
        (!place.ask(STRANGER, Some("first"), &far).status.success()).then_some(())
    });
    assert!(place.ask(STRANGER, Some("next"), &far).status.success());
    machines[2].ask("fleetctl destroy one.service && fleetctl list-units | grep -c each.service | grep 3");
}
