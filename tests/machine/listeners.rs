//! Whoever listens on a machine, by its kernel's tables: each is attacked here, or the test names it.

use std::collections::{BTreeMap, BTreeSet};

use proa_admin_daemon::settings::PROGRAM as PROAD;
use proa_base::settings::Program;
use proa_etcd_server::settings::PROGRAM as ETCD;
use proa_fleet_registry::config::PROGRAM as FLEET;
use proa_machine_api::route::Access;
use proa_network_daemon::config::PROGRAM as NETD;
use proa_qemu::{Accel, Image};
use proa_test_support::console::{Machine as Virtual, stick};
use proa_test_support::place::{Place, said, text};
use proa_test_support::prerequisites::{as_root_in_namespaces, has_image, image_dir};
use proa_test_support::requests::{self, strangers_get_nothing};
use proa_test_support::{etcd::wait_for, sockets, userland::Machine};
use proa_update_engine::settings::PROGRAM as UPDATE;
use proa_update_server::config::PROGRAM as OMAHA;

/// Every setting that has a program listen, and the port with which the test has it do so where others
/// reach it.
const PORTS: [(&Program, &str, u16); 10] = [
    (&PROAD, "listen", proa_machine_api::PORT),
    (&ETCD, "listen-client-urls", 2379),
    (&ETCD, "listen-client-http-urls", 2383),
    (&ETCD, "listen-metrics-urls", 2381),
    (&ETCD, "listen-peer-urls", 2380),
    (&FLEET, "listen", 49153),
    (&NETD, "health-listen", HEALTH_CHECK),
    (&UPDATE, "fleetlock-listen", 3333),
    (&OMAHA, "listen", FOR_EVERYBODY),
    (&OMAHA, "api-listen", 8001),
];
/// Where whoever likes gets updates, which are signed.
const FOR_EVERYBODY: u16 = 8000;
/// The health check for load balancers, which tells anyone whether the machine can serve traffic.
const HEALTH_CHECK: u16 = 2389;
/// Where beacons are heard. A machine that is told to be of the cluster says and hears all that there is.
const BEACONS: u16 = 2382;

/// The service network's ports, which accept only other machines: see `service_network`.
const TUNNELS: [u16; 3] = [2383, 2384, 2385];

/// Sockets that every user of a machine reaches, and what one would do there: each line has to fail.
const FOR_ALL_USERS: [(&str, &str); 13] = [
    ("/run/dbus/system_bus_socket", "systemctl stop etcd"),
    ("/run/dbus/system_bus_socket", "systemctl reboot"),
    ("/run/dbus/system_bus_socket", "update_engine_client -update"),
    ("/run/systemd/journal/dev-log", "journalctl -q -n 1 | grep ."),
    ("/run/systemd/journal/socket", "journalctl -q -n 1 | grep ."),
    ("/run/systemd/journal/stdout", "journalctl -q -n 1 | grep ."),
    ("/run/systemd/journal.services/dev-log", "journalctl -q -n 1 --namespace=services | grep ."),
    ("/run/systemd/journal.services/socket", "journalctl -q -n 1 --namespace=services | grep ."),
    ("/run/systemd/journal.services/stdout", "journalctl -q -n 1 --namespace=services | grep ."),
    ("/run/systemd/notify", "systemd-notify STOPPING=1; systemctl is-active etcd | grep -v ^active"),
    (
        "/run/systemd/io.systemd.ManagedOOM",
        "printf '{\"method\":\"io.systemd.ManagedOOM.SubscribeManagedOOMCGroups\"}\\0' | \
         timeout 9 ncat -U /run/systemd/io.systemd.ManagedOOM | grep -v PermissionDenied",
    ),
    (
        "/run/systemd/userdb/io.systemd.DynamicUser",
        "printf '{\"method\":\"io.systemd.UserDatabase.GetUserRecord\",\"parameters\":{\"userName\":\"root\",\
         \"service\":\"io.systemd.DynamicUser\"}}\\0' | timeout 9 ncat -U /run/systemd/userdb/io.systemd.DynamicUser | \
         grep -v NoRecordFound",
    ),
    // The store and fleetd by their ports on loopback.
    ("", "etcdctl get /proa/ --prefix"),
];

/// The words with which everything listens that can.
fn words() -> String {
    let programs: BTreeMap<&str, &Program> =
        [&PROAD, &ETCD, &FLEET, &NETD, &UPDATE, &OMAHA].map(|one| (one.cmdline, one)).into();
    for (name, program) in &programs {
        for setting in program.settings.iter().filter(|setting| setting.name.contains("listen")) {
            let is_here = PORTS.iter().any(|(of, port, _)| of.cmdline == *name && *port == setting.name);
            assert!(is_here, "{name}.{} has no row here: who listens there is not attacked", setting.name);
        }
    }
    let word = |(program, name, port): &(&Program, &str, u16)| {
        let scheme = if name.ends_with("-urls") { "http://" } else { "" };
        format!("{}.{name}={scheme}0.0.0.0:{port}", program.cmdline)
    };
    PORTS.iter().map(word).collect::<Vec<_>>().join(" ")
}

/// What listens on a machine, and every user's way to its sockets.
struct Found {
    tcp: BTreeSet<u16>,
    udp: BTreeSet<u16>,
    unix: BTreeSet<String>,
}

impl Found {
    /// By what `ask` gives for a line of the machine's shell.
    fn on(mut ask: impl FnMut(&str) -> String) -> Self {
        let mut tables = |paths: [&str; 2]| ask(&format!("cat {}", paths.join(" ")));
        // What only loopback reaches is asked by the programs of the machine.
        let outside = |found: BTreeSet<std::net::SocketAddr>| {
            found.into_iter().filter(|place| !place.ip().is_loopback()).map(|place| place.port()).collect()
        };
        let (tcp, udp) =
            (outside(sockets::tcp(&tables(sockets::TCP))), outside(sockets::udp(&tables(sockets::UDP))));
        let all = sockets::unix(&ask(&format!("cat {}", sockets::UNIX)));
        let is_open = |path: &String| {
            path.starts_with('@')
                || ask(&as_nobody(&format!("test -w '{path}' && echo open"))).contains("open")
        };
        Self { tcp, udp, unix: all.into_iter().filter(is_open).collect() }
    }

    /// Names what no test attacks.
    fn check(&self) {
        let ports = PORTS.map(|(.., port)| port);
        let tcp: Vec<_> = self.tcp.iter().filter(|port| !ports.contains(port)).collect();
        let udp: Vec<_> =
            self.udp.iter().filter(|port| **port != BEACONS && !TUNNELS.contains(port)).collect();
        let unix: Vec<_> =
            self.unix.iter().filter(|path| !FOR_ALL_USERS.iter().any(|(known, _)| known == path)).collect();
        assert!(
            tcp.is_empty() && udp.is_empty() && unix.is_empty(),
            "a machine listens where no stranger was tried: TCP {tcp:?}, UDP {udp:?}, sockets for all {unix:?}"
        );
    }
}

/// The line as a user without rights runs it; its status is that of the last command.
fn as_nobody(line: &str) -> String {
    format!("busybox su -s /bin/sh nobody -c '{}'", line.replace('\'', "'\\''"))
}

#[test]
fn strangers_get_nothing_from_whoever_listens() {
    if !has_image() || !as_root_in_namespaces() {
        return;
    }
    let place = Place::new(3);
    let key = place.new_key("key");
    place.new_key("other");
    let words = format!("proa.network=10.99.0.0/24 etcd.discovery=lan://demo?size=1 {}", words());
    let machine = Machine::start(&place.network, 1, &place.path(""), &words, Some(&key));
    machine.wait_for("etcdctl put /proa/x 1");
    machine.ask("systemd-run --unit=omahad omahad");
    let wanted = BTreeSet::from(PORTS.map(|(.., port)| port));
    let found = wait_for("every port", || {
        let found = Found::on(|line| said(&machine.run(line)));
        (found.tcp.is_superset(&wanted)).then_some(found)
    });
    found.check();

    let closed: Vec<u16> =
        found.tcp.iter().copied().filter(|port| ![FOR_EVERYBODY, HEALTH_CHECK].contains(port)).collect();
    // `closed_cluster` sends all of them to the same programs.
    let some: Vec<_> = requests::all().into_iter().step_by(9).collect();
    strangers_get_nothing(&place, 2, "10.99.0.1", &closed, &some);
    for (method, path, want) in [("POST", "/health", "404"), ("GET", "/metrics", "404")] {
        let url = format!("http://10.99.0.1:{HEALTH_CHECK}{path}");
        let response = requests::ask(&place, 2, &[], method, &url, None);
        assert!(response.starts_with(want), "{method} {path}: {response}");
    }
    for (socket, line) in FOR_ALL_USERS {
        let output = machine.run(&as_nobody(line));
        assert!(!output.status.success(), "every user may, by {socket}: {line}: {}", said(&output));
    }
    strangers_do_not_enter(&place, &machine);
    every_route_of_the_machine_api_checks_the_role(&place, &machine, key.trim());
    assert_eq!(machine.ask("etcdctl get /proa/x"), "/proa/x\n1\n");
}

/// Computers with our own store and the cluster's name, without its key and with another one.
fn strangers_do_not_enter(place: &Place, machine: &Machine) {
    let members = machine.ask("etcdctl member list");
    for (computer, key, why) in
        [(2, None, "this machine has none"), (3, Some("other"), "a different cluster key")]
    {
        let data = format!("--data-dir={}", text(&place.path(&format!("stranger{computer}"))));
        let _stranger = place.start(computer, key, &["etcd", "--discovery=lan://demo?size=2", &data]);
        wait_for("a stranger who is told why he is one", || {
            std::fs::read_to_string(place.path("etcd.log")).unwrap().contains(why).then_some(())
        });
        let answer = place.ask(computer, key, &["etcdctl", "get", "/proa/x"]);
        assert!(!said(&answer).contains("/proa/x\n1"), "a stranger reads: {}", said(&answer));
    }
    assert_eq!(machine.ask("etcdctl member list"), members);
}

/// The same list on a virtual machine, which has the image's kernel, containers and firewall.
#[test]
#[ignore = "long: make prove"]
fn a_virtual_machine_listens_nowhere_else() {
    if !has_image() {
        return;
    }
    let dir = tempfile::tempdir().unwrap();
    let image_dir = image_dir();
    let image = Image::open(&image_dir).unwrap_or_else(|error| panic!("{error}"));
    let accel = Accel::find(&image, dir.path()).unwrap();
    let disk = stick(
        &image,
        dir.path(),
        &format!("proa.autologin proa.open etcd.discovery=lan://demo?size=1 {}\n", words()),
    );
    let mut machine = Virtual::start(accel, &[&disk], &disk, &[]);
    machine.run("until etcdctl put a b && systemctl is-active docker; do sleep 1; done");
    let found = Found::on(|line| machine.run(line).0);
    assert!(found.tcp.contains(&2379) && found.unix.len() > 1, "{:?} {:?}", found.tcp, found.unix);
    found.check();
}

fn every_route_of_the_machine_api_checks_the_role(place: &Place, machine: &Machine, key: &str) {
    machine.wait_for("printf secret-value | fleetctl secret set token");
    let by = |role| {
        // Only machines may act for somebody else.
        let claim = ["--path-as-is", "-m", "30", "-H", "proa-on-behalf-of: operator:root"].map(str::to_owned);
        [requests::certificate(&place.person("key", role, role, "1")), claim.into()].concat()
    };
    let [viewer, app, operator] = ["viewer", "app", "operator"].map(by);
    let ask = |by: &[String], method, path: &str| {
        requests::ask(
            place,
            2,
            by,
            method,
            &format!("https://10.99.0.1:{}{path}", proa_machine_api::PORT),
            None,
        )
    };
    let mut readable = Vec::new();
    for route in proa_admin_model::routes::all() {
        let methods = if route.method == "*" {
            vec!["GET", "PUT", "POST", "PATCH", "DELETE"]
        } else {
            vec![route.method]
        };
        let objects: &[&str] = if route.path.ends_with('/') {
            &["%2Fvar%2Flib%2Fproa%2Fkey", "../key", "v1/secrets"]
        } else {
            &[""]
        };
        for (method, object) in
            methods.iter().flat_map(|method| objects.iter().map(move |object| (*method, object)))
        {
            let path = format!("{}{object}", route.path);
            assert!(ask(&app, method, &path).starts_with("403"), "an app may {method} {path}");
            let response = ask(&viewer, method, &path);
            assert!(!response.contains(key) && !response.contains("secret-value"), "{path}: {response}");
            assert_eq!(
                response.starts_with("403"),
                [Access::Operator, Access::Deployer].contains(&route.access)
                    || (method != "GET" && route.access != Access::Holder),
                "{method} {path}: {response}"
            );
            readable.extend(response.starts_with("200").then_some(path));
        }
    }
    let expected = "/v1/ping /v1/hello /v1/status /v1/checks /v1/machines /v1/cluster /v1/audit /v1/targets /metrics /v1/backup-status /v1/disk /v1/trash /v1/images /v1/images/builder /v1/alerts /v1/identities /fleet/v1/secrets";
    assert_eq!(BTreeSet::from_iter(readable), expected.split(' ').map(str::to_owned).collect());
    assert!(ask(&operator, "GET", "/v1/files/%2Fvar%2Flib%2Fproa%2Fkey").contains(key));
    // Not even while the other ports accept clients without a key.
    machine.ask(&format!("echo {key},open >/var/lib/proa/key; systemctl restart proad"));
    machine.wait_for("curl -s http://127.0.0.1:2387/v1/status | grep 'client certificate required'");
    machine.ask(&format!("echo {key} >/var/lib/proa/key"));
}
