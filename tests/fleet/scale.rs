//! Batches, pages and a power failure, with a real store, engine, API and fleetctl, and simulated machines.

#[allow(dead_code, reason = "shared with the benchmark")]
#[path = "../bench/fleet/machine.rs"]
mod simulated;

use std::{
    fs,
    io::{Read, Write},
    net::TcpStream,
};

use proa_test_support::fleet::{Machine, Store, stderr, wait_until};
use serde_json::{Value, json};

const UNIT: &str = "[Service]\nExecStart=/bin/sleep 1000\n";

fn request(machine: &Machine, method: &str, path: &str, body: &str) -> Value {
    let mut stream = TcpStream::connect(&machine.api).unwrap();
    let headers = "Host: fleet\r\nConnection: close\r\nContent-Type: application/json";
    let request = format!(
        "{method} /fleet/v1/{path} HTTP/1.1\r\n{headers}\r\nContent-Length: {}\r\n\r\n{body}",
        body.len()
    );
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    serde_json::from_str(response.split_once("\r\n\r\n").unwrap().1).unwrap()
}

fn machine_count(api: &Machine) -> usize {
    api.fleetctl(&["list-machines", "--no-legend"]).stdout.iter().filter(|byte| **byte == b'\n').count()
}

/// Starts instances of a template on the other machines, and returns fleetctl's output.
fn start_instances(api: &Machine, machines: usize, count: usize) -> String {
    wait_until("all machines have joined", || machine_count(api) == machines + 1);
    api.fleetctl_ok(&["cordon", "self"]);
    let template = api.dir.join("x@.service");
    fs::write(&template, UNIT).unwrap();
    api.fleetctl_ok(&["submit", template.to_str().unwrap()]);
    let names = Vec::from_iter((0..count).chain([0]).map(|number| format!("x@{number}")));
    api.fleetctl_ok(&Vec::from_iter(
        ["start", "--block-attempts=400"].into_iter().chain(names.iter().map(String::as_str)),
    ))
}

#[test]
fn many_units_are_started_listed_and_destroyed_together() {
    let (root, runtime) = (tempfile::tempdir().unwrap(), tokio::runtime::Runtime::new().unwrap());
    let (_context, store) = (runtime.enter(), Store::start(root.path()));
    let api = Machine::without_systemd(root.path(), 99, &store);
    let flags = [format!("--etcd-servers={}", store.url()), "--disable-engine".to_owned()];
    let machines =
        Vec::from_iter((1..=5).map(|number| simulated::Machine::boot(number, root.path(), &flags).unwrap()));
    let output = start_instances(&api, 5, 260);
    let reported = Vec::from_iter(output.lines().map(|line| line.split(" launched on ").next().unwrap()));
    assert_eq!(reported, Vec::from_iter((0..260).map(|number| format!("Unit x@{number}.service"))));

    let mut pages = vec![request(&api, "GET", "units", "")];
    api.fleetctl_ok(&["destroy", "--no-block", "x@0"]);
    while let Some(token) = pages.last().unwrap()["nextPageToken"].as_str() {
        pages.push(request(&api, "GET", &format!("units?nextPageToken={token}"), ""));
    }
    let lengths = Vec::from_iter(pages.iter().map(|page| page["units"].as_array().unwrap().len()));
    assert_eq!(lengths, [100, 100, 61], "later pages continue the same list");
    assert_eq!(
        request(&api, "GET", "units", "")["units"][1]["name"],
        "x@1.service",
        "a first page is current"
    );

    let load = |names: [&str; 2]| {
        request(
            &api,
            "PATCH",
            "units",
            &json!(names.map(|name| json!({"name": name, "desiredState": "loaded"}))).to_string(),
        )
    };
    assert_eq!(load(["x@1.service"; 2])["error"]["code"], 400);
    assert_eq!(load(["none.service", "x@1.service"])[0]["code"], 409);
    assert_eq!(request(&api, "GET", "units/x@1.service", "")["desiredState"], "loaded");

    assert_eq!(api.fleetctl_ok(&["stop", "x@2*", "x@20"]).lines().count(), 71);
    assert_eq!(api.fleetctl_ok(&["destroy", "x@*"]).lines().count(), 260);
    assert_eq!(api.fleetctl_ok(&["list-units", "--no-legend"]), "");
    assert_eq!(machines.iter().map(simulated::Machine::stops).sum::<usize>(), 260);
}

#[test]
fn units_wait_for_machines_that_boot_slowly_after_a_power_failure() {
    let (root, runtime) = (tempfile::tempdir().unwrap(), tokio::runtime::Runtime::new().unwrap());
    let (_context, mut store) = (runtime.enter(), Store::start(root.path()));
    let flags = [
        format!("--etcd-servers={}", store.url()),
        "--disable-engine".to_owned(),
        "--agent-ttl=8s".to_owned(),
    ];
    let boot = |number| simulated::Machine::boot(number, root.path(), &flags).unwrap();
    let (api, machines) = (Machine::without_systemd(root.path(), 99, &store), [1, 2, 3, 4].map(boot));
    start_instances(&api, 4, 4);
    let places = |api: &Machine| {
        api.fleetctl_ok(&["list-units", "--no-legend", "--fields=machine"])
            .replace(".../127.0.0.1\n", "")
            .replace('0', "")
    };
    assert_eq!(places(&api), "1234");

    store.down();
    drop((api, machines));
    store.up();
    let (api, _early) = (Machine::without_systemd(root.path(), 99, &store), [1, 2].map(boot));
    wait_until("the old leases have expired", || machine_count(&api) == 3);
    // This waits for longer than an ordinary loss takes to confirm.
    let refusal = || stderr(&api.fleetctl(&["start", "--block-attempts=28", "x@2"]));
    wait_until("the unit waits for its machine", || {
        refusal().contains("attempts): its machine has not returned from a power failure")
    });
    let _late = boot(3);
    wait_until("the slow machine runs its own unit", || places(&api) == "123");
    api.fleetctl_ok(&["drain", "--block-attempts=400", &simulated::id(4)]);
    wait_until("the drained machine's unit has moved", || places(&api) == "1231");
}
