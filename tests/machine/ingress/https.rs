//! Routes and certificates, with Debian's `pebble` as the CA.

use std::{
    collections::BTreeSet,
    fs,
    io::{BufRead, BufReader, Read, Write},
    process::{Child, Command, Stdio},
};

use proa_test_support::{
    demo,
    dns::Dns,
    etcd::wait_for,
    namespaces::GATEWAY,
    pki::Ca,
    place::{Process, said},
    traffic,
    userland::Cluster,
};
use serde_json::json;

use super::{deploy, server};
use crate::services::expect;

const SETTINGS: &str = "network.acme-directory=https://10.99.0.254:14000/dir network.acme-ca-file=/var/ca.pem \
                        network.acme-email=admin@shop.test";
const ECHO: &str = "[Service]\nExecStart=/bin/sleep 1d\n[X-Fleet]\nMachineID=00000001\nUpdateMonitor=0s\n\
                    Route=echo.own.test port=9000\nRoute=shop.test/api port=9000 strip-prefix\nRoute=unknown.test port=9000\n";

struct Site {
    _pebble: Process,
    _dns: Dns,
    ca: Ca,
    cluster: Cluster,
}

impl Site {
    /// Only machine 1 orders certificates, and all challenges arrive at machine 2.
    fn start() -> Option<Self> {
        let cluster = demo::start_cluster(2, SETTINGS)?;
        let place = &cluster.place;
        let ca = Ca::new(&place.path(""), "test");
        let files = ca.sign_hosts(&[GATEWAY], "pebble", 1);
        let config = json!({ "pebble": {
            "listenAddress": ":14000", "managementListenAddress": ":15000", "httpPort": 80, "tlsPort": 443,
            "certificate": files.certificate, "privateKey": files.key, "certificateValidityPeriod": 100,
        }});
        fs::write(place.path("pebble.json"), config.to_string()).unwrap();
        let mut command = Command::new("pebble");
        command.args(["-dnsserver=127.0.0.1:53", "-config"]).arg(place.path("pebble.json"));
        command.envs([("PEBBLE_VA_NOSLEEP", "1"), ("PEBBLE_AUTHZREUSE", "0")]);
        let (_pebble, _dns) = (place.spawn(&mut command, "pebble"), Dns::serve("shop.test A 10.99.0.2"));
        let own = fs::read_to_string(ca.path()).unwrap();
        cluster.machines[0].write("/var/ca.pem", &own);
        let root = cluster.machines[0]
            .wait_for(&format!("curl -fsS --cacert /var/ca.pem https://{GATEWAY}:15000/roots/0"));
        fs::write(place.path("roots.pem"), own + &root).unwrap();
        cluster.machines[1].write(
            "/run/systemd/system/netd.service.d/test.conf",
            "[Service]\nEnvironment=NETD_ACME_DIRECTORY=off\n",
        );
        cluster.machines[1].ask("systemctl daemon-reload; ! systemctl is-active netd netd-proxy");
        Some(Self { _pebble, _dns, ca, cluster })
    }

    fn curl_command(&self, machine: usize, arguments: &str) -> Command {
        let mut command = Command::new("curl");
        command.args([
            "-sSN",
            "-m300",
            "--noproxy",
            "*",
            "--connect-to",
            &format!("::10.99.0.{machine}:"),
            "--cacert",
        ]);
        command.arg(self.cluster.place.path("roots.pem")).args(arguments.split(' '));
        command
    }

    fn curl(&self, machine: usize, arguments: &str) -> String {
        said(&self.curl_command(machine, arguments).arg("-m20").output().unwrap())
    }

    /// The serial number of the valid certificate that both machines present, once it differs from `old`.
    fn serial(&self, host: &str, old: &str) -> String {
        wait_for("a new certificate on both machines", || {
            let [first, second] = [1, 2].map(|machine| {
                let output = self.curl(machine, &format!("-w %{{certs}} https://{host}"));
                output
                    .lines()
                    .find(|line| line.starts_with("Serial Number"))
                    .filter(|_| !output.contains("curl:"))
                    .map(str::to_owned)
            });
            first.filter(|serial| Some(serial) == second.as_ref() && serial != old)
        })
    }

    /// Sets a wildcard certificate from files that were saved on Windows.
    fn set_own_certificate(&self, serial: u64) {
        let files = self.ca.sign_hosts(&["*.own.test"], "own", serial);
        let pem = [files.key, files.certificate]
            .map(|path| fs::read_to_string(path).unwrap().replace('\n', "\r\n"));
        self.cluster.machines[0].write("/own.pem", format!("\u{feff}{}\u{feff}{}", pem[0].trim(), pem[1]));
        self.cluster.machines[0].ask("fleetctl secret set certificate.own /own.pem");
    }
}

/// A client process with a connection that stays open.
struct Client(Child);

impl Client {
    fn spawn(command: &mut Command) -> Self {
        Self(command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap())
    }

    /// Sends a text, and reads up to the line `last`.
    fn exchange(&mut self, text: &str, last: &str) {
        self.0.stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
        let mut lines = BufReader::new(self.0.stdout.as_mut().unwrap()).lines();
        assert!(lines.any(|line| line.unwrap() == last), "the connection ended before {last:?}");
    }
}

impl Drop for Client {
    fn drop(&mut self) {
        let _ = self.0.kill().and_then(|()| self.0.wait());
    }
}

#[test]
fn routes_get_certificates_and_keep_their_connections_through_changes() {
    let Some(site) = Site::start() else { return };
    let [one, two] = &site.cluster.machines[..] else { unreachable!() };
    deploy(one, "ENTRY_POINT=websecure");
    let issued = site.serial("shop.test", "");
    site.set_own_certificate(2);
    server::start(one, 9000);
    one.write("/echo.service", ECHO);
    expect(one, "fleetctl up --timeout 3m /echo.service", 0, &["https://shop.test/api"]);
    let own = site.serial("echo.own.test", "");

    let mut events = Client::spawn(&mut site.curl_command(2, "--http2 https://echo.own.test/events"));
    events.exchange("", "event");
    let mut socket =
        Client::spawn(&mut one.command("timeout 300 openssl s_client -quiet 10.99.0.2:443 2>/dev/null"));
    socket.exchange(&format!("GET /socket HTTP/1.1\r\nHost: echo.own.test\r\n{}\r\n", server::UPGRADE), "");
    socket.exchange("before\n", "before");

    requests_are_routed(&site);
    bad_requests_affect_no_other_client(&site);
    bad_definitions_are_refused(&site);
    pooled_connections_leave_old_replicas(&site);
    a_unit_with_a_published_port_is_updated_without_failures(&site);
    site.set_own_certificate(3);
    site.serial("echo.own.test", &own);
    site.serial("shop.test", &issued);
    socket.exchange("after\n", "after");
    assert!(events.0.try_wait().unwrap().is_none(), "the stream has ended");
    drop((events, socket));

    expect(
        two,
        "fleetctl list-routes",
        0,
        &["ACME, valid until", "certificate.own, valid until", "pending; retry at"],
    );
    two.ask(
        "! journalctl -u netd | grep -e obtain -e cannot && ! etcdctl get --prefix / | grep -a 'PRIVATE KEY'",
    );
    expect(
        two,
        "grep -E '^(Uid|CapEff)' /proc/$(systemctl show -P MainPID netd-proxy)/status",
        0,
        &["Uid:\t193", "CapEff:\t0000000000000000"],
    );
    two.ask("! sudo -u core ls /run/netd/proxy && systemctl kill --signal=STOP netd-proxy");
    site.set_own_certificate(4);
    two.wait_for("journalctl -u netd | grep 'restarting the proxy'");
    assert!(site.curl(2, "https://echo.own.test").starts_with("GET / "));
    one.ask("fleetctl down shop && fleetctl down echo && fleetctl down files");
    two.wait_for("! systemctl is-active netd-proxy netd-proxy.socket && [ ! -e /run/netd/proxy ]");
}

fn requests_are_routed(site: &Site) {
    #[rustfmt::skip]
    let cases = [
        ("-i --http2 https://SHOP.test",                     "HTTP/2 200"),
        ("-i http://shop.test/a?b",                          "location: https://shop.test/a?b"),
        ("https://shop.test/api/users?id=1",                 "GET /users?id=1 HTTP/1.1"),
        ("https://shop.test/api",                            "GET / HTTP/1.1"),
        ("https://shop.test/api/",                           "x-forwarded-prefix: /api\n"),
        ("https://echo.own.test",                            "x-forwarded-proto: https\n"),
        ("-H X-Forwarded-For:forged https://echo.own.test",  "x-forwarded-for: 10.99.0.254\n"),
        ("http://shop.test.other",                           "no route matches"),
        ("--path-as-is https://shop.test/api/.%2E/admin",    "400 Bad request"),
        ("-H Host:shop.test/api http://shop.test/admin",     "400 Bad request"),
    ];
    for (machine, (arguments, want)) in cases.into_iter().flat_map(|case| [(1, case), (2, case)]) {
        let output = site.curl(machine, arguments);
        assert!(
            output.contains(want) && !output.contains("forged"),
            "machine {machine}, {arguments}: {output}"
        );
    }
}

fn bad_requests_affect_no_other_client(site: &Site) {
    let send = |port: u16, text: &str| {
        let mut stream = traffic::connect(&format!("10.99.0.2:{port}")).unwrap();
        stream.write_all(text.as_bytes()).unwrap();
        BufReader::new(stream)
    };
    let mut slow: Vec<_> = (0..200).map(|_| send(80, "GET / HTTP/1.1\r\nHost: shop")).collect();
    let mut silent = send(443, "\x16\x03");
    let oversized = format!("GET / HTTP/1.1\r\nHost: shop.test\r\nCookie: {}\r\n\r\n", "x".repeat(40_000));
    for bad in [
        &oversized,
        "\x01\x02\r\n\r\n",
        "POST / HTTP/1.1\r\nHost: shop.test\r\nContent-Length: 1\r\nContent-Length: 2\r\n\r\n",
    ] {
        let head = server::read_head(&mut send(80, bad));
        assert!(head.starts_with("HTTP/1.1 4"), "{bad:.40}: {head}");
        assert!(site.curl(2, "https://shop.test").starts_with("confidential page"));
    }
    assert!(slow.iter_mut().all(|stream| server::read_head(stream).starts_with("HTTP/1.1 408")));
    assert!(
        !silent
            .read_to_end(&mut Vec::new())
            .is_err_and(|error| error.kind() == std::io::ErrorKind::WouldBlock)
    );
}

fn bad_definitions_are_refused(site: &Site) {
    let machine = &site.cluster.machines[0];
    for (keys, want) in [
        ("x-proa: {routes: [{url: shop.test}]}", "https://shop.test/ is already routed to shop-web"),
        ("ports: ['443:443']", "other-web publishes port 443, which the routes of"),
        (r#"x-proa: {routes: [{url: "a.test\nbind :22"}]}"#, r#"invalid host "a.test\nbind :22""#),
    ] {
        machine.write("/other/compose.yaml", format!("services: {{web: {{image: box, {keys}}}}}"));
        expect(machine, "fleetctl up /other/compose.yaml", 1, &[want]);
    }
    expect(
        machine,
        "fleetctl secret set certificate.bad /var/ca.pem",
        1,
        &["expected a certificate chain and its"],
    );
    expect(machine, "cat /var/ca.pem /own.pem | fleetctl secret set certificate.bad", 1, &["does not match"]);
}

/// One client connection sends POST requests, which the proxy cannot retry, through a whole deployment.
fn pooled_connections_leave_old_replicas(site: &Site) {
    let mut client = Client::spawn(&mut site.curl_command(
        2,
        "--rate 20/s --fail-early -f -d x -w %{num_connects}\\n https://shop.test/[1-9000]",
    ));
    deploy(&site.cluster.machines[0], "ENTRY_POINT=websecure VERSION=2");
    assert!(client.0.try_wait().unwrap().is_none(), "a request has failed");
    client.0.kill().unwrap();
    let lines: Vec<_> = BufReader::new(client.0.stdout.take().unwrap()).lines().map(Result::unwrap).collect();
    assert_eq!(lines.iter().filter(|line| *line == "1").count(), 1, "the client had to reconnect");
    let pages: BTreeSet<_> = lines.iter().filter(|line| line.contains("replica")).collect();
    assert_eq!(pages.len(), 4, "{pages:?}");
}

fn a_unit_with_a_published_port_is_updated_without_failures(site: &Site) {
    let up = |page: &str| {
        let unit = format!(
            "[Container]\nImage=demo.proa.test/busybox\nPublishPort=8000:80\nRunInit=true\n\
             Exec=sh -c 'echo {page} >/index.html; exec httpd -f -h /'\n\
             [X-Fleet]\nReplicas=2\nUpdateMonitor=0s\nRoute=http://shop.test port=8000\n"
        );
        site.cluster.machines[0].write("/files.container", unit);
        site.cluster.machines[0].ask("fleetctl up --timeout 3m /files.container");
        assert_eq!(traffic::get("10.99.0.2:80").unwrap().trim(), page);
    };
    up("first");
    traffic::without_failures("update of a unit", &["10.99.0.1:80", "10.99.0.2:80"], || up("second"));
}
