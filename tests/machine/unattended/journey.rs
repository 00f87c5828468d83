//! The life of a cluster as users have it: from the installation media to an OS update under load.

use std::io::Read;
use std::time::Duration;

use proa_test_support::console::UEFI;
use proa_test_support::demo::visits;
use proa_test_support::namespaces::GATEWAY;
use proa_test_support::page::script;
use proa_test_support::prerequisites::image_dir;
use proa_test_support::publisher::Publisher;
use proa_test_support::traffic::{self, Sample};
use proa_test_support::wait;

use socket2::{Domain, Socket, Type};

use super::INSTALLED;
use super::site::{CDROM, MAC_PREFIX, Site};

const PAGE: &str = "10.99.0.100:8080";
/// Each page starts five processes on an emulated machine. `ingress::qemu` has a cheaper page and a higher rate.
const REQUEST_INTERVAL: Duration = Duration::from_secs(2);
/// While all three machines are busy, pages can arrive faster than a replica serves them. Without a limit, they would
/// then pile up until all time out.
const MAX_PENDING_REQUESTS: usize = 2;
/// A static file of the same service. It starts no program, so its requests need no limit, and one starts during every
/// outage of a second.
const FILE: &str = "10.99.0.100:8080/static.txt";
const FILE_INTERVAL: Duration = Duration::from_secs(1);
const VERSION: &str = "1000.0.1";
/// The port of the test's update server on the machines' network.
const UPDATE_PORT: u16 = 8000;
const UPDATE_TIMEOUT: Duration = Duration::from_secs(1500);

#[test]
fn machines_install_themselves_serve_the_demo_encrypted_and_one_updates_without_a_failed_request() {
    let settings = format!(
        "--set network.floating-ip=10.99.0.100 --set update.good-after=5s --set update.lock-interval=5s \
         --set update.server=http://{GATEWAY}:{UPDATE_PORT}/v1/update/"
    );
    let Some(site) = Site::start(&format!("{settings} --image media/proa.iso")) else { return };
    let operator = &site.operator;
    site.set_boot_parameters("quiet cloud-config-url=http://10.99.0.254/user-data");
    operator
        .run("echo static >demo/www/static.txt; cp prod/user-data www; truncate -s 4G 1.disk 2.disk 3.disk");
    let cd = CDROM.replace("FILE", "HOME/prod/proa.iso");
    let media = [format!("{cd} -boot order=cd"), format!("{cd} -bios {UEFI}"), "-boot order=cn".to_owned()];
    let machines = [1, 2, 3].map(|number| site.power_on(number, "raw", &media[number - 1]));
    let publisher = Publisher::start(&operator.home);
    publisher.make(&image_dir(), VERSION, None);
    machines.iter().for_each(|machine| drop(machine.hear(INSTALLED)));
    site.run_application();
    let addresses = [("10.0.0.11,10.0.0.12", "10.99.0.1,10.99.0.2")];
    operator.expect(&script("docs/install.md", "proactl discover", &addresses), "10.99.0.3");
    operator.expect("proactl exec -m 10.99.0.1 dmesg", "heap alloc:on");
    assert_encrypted();

    let before = visits(&operator.wait_for(&format!("curl -sm 20 {PAGE}"), &["Visits: "])).unwrap();
    let (((), samples), files) = traffic::record_every(FILE_INTERVAL, usize::MAX, &[FILE], || {
        traffic::record_every(REQUEST_INTERVAL, MAX_PENDING_REQUESTS, &[PAGE], || update(&site, &publisher))
    });
    let _journals = site.journals_on_failure(3);
    print_requests(&samples);
    traffic::assert_no_failures("OS update, static file", &files);
    traffic::assert_no_failures("OS update, page", &samples);
    // While the database's machine reboots, the page has no counter.
    let counted = samples.iter().filter_map(|sample| visits(sample.result.as_ref().unwrap())).count();
    let after = operator.wait_for(&format!("curl -sm 20 {PAGE} | grep 'Visits: [0-9]'"), &["Visits: "]);
    assert!(counted > 0 && visits(&after).unwrap() > before + counted, "{before} + {counted}: {after}");
}

/// Updates the machine that has the floating IP.
fn update(site: &Site, publisher: &Publisher) {
    let operator = &site.operator;
    let holds_floating_ip = |address: &&str| {
        operator
            .run(&format!("proactl exec -m {address} netd status"))
            .contains("10.99.0.100: on this machine")
    };
    let holder = ["10.99.0.1", "10.99.0.2", "10.99.0.3"].into_iter().find(holds_floating_ip).unwrap();
    site.forward(UPDATE_PORT, publisher.port());
    publisher.offer(VERSION);
    operator.run(&format!("proactl exec -m {holder} update_engine_client -check_for_update"));
    // The server is polled instead of the machines, for which each request is expensive under emulation.
    wait::until(UPDATE_TIMEOUT, Duration::from_secs(1), "a machine has completed the update", || {
        let table = publisher.omahactl(&["instance", "list", "--no-legend"]);
        table.lines().any(|row| row.contains(VERSION) && row.contains("complete"))
    });
    operator.wait_for("proactl status", &[VERSION]);
}

/// Prints each request's start, latency and replica.
fn print_requests(samples: &[Sample]) {
    let start = samples.iter().map(|sample| sample.started).min().unwrap();
    for Sample { started, latency, result } in samples {
        let outcome = result.as_ref().map(|page| page.lines().next().unwrap_or_default());
        println!("{:4} s {:5.1} s {outcome:?}", (*started - start).as_secs(), latency.as_secs_f64());
    }
}

/// Two replicas cannot serve three machines' ports without sending pages between machines.
fn assert_encrypted() {
    const PAYLOADS: [&str; 3] = ["Hello from", "INCR visits", "Host: shop.test"];
    // The test's namespace contains the switch between the machines.
    let all = i32::from((libc::ETH_P_ALL as u16).to_be());
    let mut capture = Socket::new(Domain::PACKET, Type::RAW.nonblocking(), Some(all.into())).unwrap();
    capture.set_recv_buffer_size(8 << 20).unwrap();
    let (mut buffer, mut visible_to_client, mut encrypted) = (vec![0; 70_000], 0, 0);
    for number in [1, 2, 3].repeat(4) {
        assert!(visits(&traffic::get(&format!("10.99.0.{number}:8080")).unwrap()).is_some());
        while let Ok(length) = capture.read(&mut buffer) {
            let frame = &buffer[..length];
            let has_payload = PAYLOADS.iter().any(|it| String::from_utf8_lossy(frame).contains(it));
            let is_internal = frame.starts_with(&MAC_PREFIX) && frame[6..].starts_with(&MAC_PREFIX);
            assert!(!(is_internal && has_payload), "cleartext between machines: {}", frame.escape_ascii());
            visible_to_client += usize::from(has_payload);
            // UDP over IPv4, and WireGuard's message type for transport data.
            encrypted +=
                usize::from(is_internal && frame[23] == 17 && frame[42..].starts_with(&[4, 0, 0, 0]));
        }
    }
    println!("{encrypted} WireGuard frames; payload only in {visible_to_client} frames of the client");
    assert!(visible_to_client >= 24 && encrypted >= 24);
}
