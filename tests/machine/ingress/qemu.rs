//! Three virtual machines with WireGuard, and a client behind a router that knows only the floating IP.

use std::{
    fs,
    net::{TcpListener, UdpSocket},
    panic::{AssertUnwindSafe, catch_unwind, resume_unwind},
    thread,
    time::{Duration, Instant},
};

use proa_qemu::{
    port::free_ports,
    registry,
    router::{FLOATING_IP, Router},
};
use proa_test_support::{
    machines::Bench,
    prerequisites::{has_image, image_dir},
    traffic::{self, without_failures},
};

use super::{COMPOSE, PAGE, survive_power_cut, wait_for_pages};

/// Boots the machines, deploys the application, and runs `test` with the addresses of its port and its route.
fn with_application(test: impl FnOnce(&mut Bench, &[&str])) {
    if !has_image() {
        return;
    }
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    registry::serve(&listener, &image_dir().join("demo-images")).unwrap();
    let mirror = ([10, 0, 2, 2], listener.local_addr().unwrap().port()).into();
    let parameters =
        format!("network.floating-ip={FLOATING_IP} update.poll-interval=1h update.lock-interval=30s");
    let mut bench = Bench::boot_with(3, &registry::with_mirror(&parameters, mirror), |_, _| {});
    let ports = free_ports(2).unwrap();
    let _router = Router::start(bench.cluster.hub(), &[(ports[0], 8080), (ports[1], 80)]).unwrap();
    bench.wait_for("three machines", || {
        (bench.fleet(0).machines()?.len() == 3).then_some(()).ok_or_else(String::new)
    });
    with_file(&bench, "secret set page", "page", PAGE).unwrap();
    up(&bench, "").unwrap();
    let addresses = [0, 1].map(|index| format!("127.0.0.1:{}", ports[index]));
    let addresses = addresses.each_ref().map(String::as_str);
    wait_for_pages(&addresses);
    if let Err(panic) = catch_unwind(AssertUnwindSafe(|| test(&mut bench, &addresses))) {
        print_network_logs(&bench);
        resume_unwind(panic);
    }
}

/// Prints each machine's console, with the journal of the units that carry requests.
fn print_network_logs(bench: &Bench) {
    let path = bench.dir().join("logs.service");
    fs::write(&path, global_unit("logs", "journalctl --no-pager -u netd -u netd-proxy -u floating-ip"))
        .unwrap();
    // Any machine may be off or hung.
    let start = ["start", "--no-block", path.to_str().unwrap()];
    if !(0..bench.cluster.machines.len()).any(|index| bench.fleet(index).ask(&start).is_ok()) {
        println!("no machine accepted the unit that prints the journal");
    }
    let deadline = Instant::now() + Duration::from_secs(60);
    for machine in &bench.cluster.machines {
        while !machine.serial_text().contains("logs is done") && Instant::now() < deadline {
            thread::sleep(Duration::from_millis(500));
        }
        println!("--- console of {}:\n{}", machine.name(), machine.serial_text());
    }
}

/// Runs fleetctl with a new file as its last argument.
fn with_file(bench: &Bench, command: &str, name: &str, text: &str) -> Result<String, String> {
    let path = bench.dir().join(name);
    fs::write(&path, text).unwrap();
    let result = bench.fleet(0).ask(&command.split(' ').chain(path.to_str()).collect::<Vec<_>>());
    bench.note(&format!("{command} {name}"));
    result
}

fn up(bench: &Bench, variables: &str) -> Result<String, String> {
    fs::write(bench.dir().join(".env"), variables).unwrap();
    with_file(bench, "up --timeout 10m", "compose.yaml", COMPOSE)
        .map_err(|error| format!("{error}\n{:?}\n{}", bench.fleet(0).ask(&["list-units"]), bench.consoles()))
}

/// A unit that runs `script` on every machine, with its output on the console.
fn global_unit(name: &str, script: &str) -> String {
    format!(
        "[Service]\nRemainAfterExit=yes\nExecStart=/bin/sh -ec 'exec >/dev/console; {script}; echo {name} is done'\n[X-Fleet]\nGlobal=true\n"
    )
}

/// Runs a script on all machines, and returns their consoles once it has succeeded.
fn on_all_machines(bench: &Bench, name: &str, script: &str) -> Vec<String> {
    with_file(bench, "start --no-block", &format!("{name}.service"), &global_unit(name, script)).unwrap();
    bench.wait_for(name, || {
        let consoles: Vec<_> = bench.cluster.machines.iter().map(|machine| machine.serial_text()).collect();
        consoles
            .iter()
            .all(|text| text.contains(&format!("{name} is done")))
            .then_some(consoles)
            .ok_or_else(String::new)
    })
}

/// Only the frames to the client may contain the page.
fn assert_encrypted(bench: &Bench) {
    let capture = UdpSocket::from(bench.cluster.hub().plug(9).unwrap());
    capture.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    let (mut frame, mut pages, mut between_machines) = (vec![0; 65_536], 0, 0);
    while pages < 100 {
        let length = capture.recv(&mut frame).unwrap();
        let has_page = frame[..length].windows(12).any(|bytes| bytes == &PAGE.as_bytes()[..12]);
        let is_internal = frame[..4] == frame[6..10];
        assert!(!(has_page && is_internal), "a page in clear between machines");
        pages += usize::from(has_page);
        between_machines += usize::from(is_internal);
    }
    assert!(between_machines > pages);
    bench
        .note(&format!("no payload in {between_machines} frames between machines, during {pages} responses"));
}

#[test]
#[ignore = "long: make prove"]
fn deployments_lose_no_request_and_a_power_cut_only_those_of_a_few_seconds() {
    with_application(|bench, addresses| {
        without_failures("deploy, failed deploy, secret change, scale", addresses, || {
            assert_encrypted(bench);
            up(bench, "VERSION=2").unwrap();
            up(bench, "VERSION=3\nFLAG=-no-such-flag").unwrap_err();
            with_file(bench, "secret set page", "page", "changed %[env(VERSION)]").unwrap();
            assert_eq!(traffic::get(addresses[1]).unwrap(), "changed 2");
            for count in ["shop-web=3", "shop-web=2"] {
                bench.fleet(0).ask(&["scale", count]).unwrap();
            }
        });
        let consoles = on_all_machines(bench, "status", "netd status");
        let holder = consoles
            .iter()
            .position(|text| text.contains(&format!("{FLOATING_IP}: on this machine")))
            .unwrap();
        survive_power_cut(addresses, Duration::from_secs(10), || bench.cluster.machines[holder].power_off());
    });
}
