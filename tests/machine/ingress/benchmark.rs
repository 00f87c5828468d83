//! HTTPS requests per CPU second of the proxy, beside Caddy and Traefik from the directory `PROA_PROXIES`.
//!
//! All run on one machine with the same certificate and replica, and `wrk` loads them in alternating rounds.

use std::{fs, path::Path, process::Command};

use proa_test_support::{demo, pki::Ca, place::said, userland::Machine};

use super::deploy;

const ROUNDS: usize = 5;
const CADDY: &str = "{\nadmin off\nauto_https off\n}\n:8443 {\ntls /var/site.pem /var/site.pem\n\
                     reverse_proxy BACKEND:80 {\ntransport http {\nkeepalive_idle_conns_per_host 200\n}\n}\n}\n";
const TRAEFIK: &str =
    "tls: {stores: {default: {defaultCertificate: {certFile: /var/site.pem, keyFile: /var/site.pem}}}}
http:
  routers: {web: {rule: 'Host(`shop.test`)', service: web, tls: {}}}
  services: {web: {loadBalancer: {servers: [{url: 'http://BACKEND'}]}}}\n";
/// Each peer's name, port, configuration and arguments.
const PEERS: [(&str, u16, &str, &str); 2] = [
    ("caddy", 8443, CADDY, "run --adapter caddyfile --config "),
    (
        "traefik",
        9443,
        TRAEFIK,
        "--global.checknewversion=false --entrypoints.web.address=:9443 --providers.file.filename=",
    ),
];

fn requests_per_cpu_second(machine: &Machine, unit: &str, port: u16) -> f64 {
    let ticks = || -> f64 {
        machine
            .ask(&format!("awk '{{ printf $14 + $15 }}' /proc/$(systemctl show -P MainPID {unit})/stat"))
            .parse()
            .unwrap()
    };
    let (before, url) = (ticks(), format!("https://shop.test:{port}/"));
    let report =
        said(&Command::new("wrk").args(["-t1", "-c64", "-d3", "--timeout=10", &url]).output().unwrap());
    assert!(!report.contains("Non-2xx") && !report.contains("Socket errors"), "{unit}: {report}");
    let count = report.lines().find_map(|line| line.trim().split_once(" requests in")).expect(&report).0;
    count.parse::<f64>().unwrap() * 100.0 / (ticks() - before)
}

#[test]
#[ignore = "a benchmark: make bench-network"]
fn https_requests_per_cpu_second() {
    let Some(cluster) = demo::start_cluster(1, "") else { return };
    let (machine, hosts) = (&cluster.machines[0], cluster.place.path("hosts"));
    fs::write(&hosts, "10.99.0.1 shop.test\n").unwrap();
    assert!(Command::new("mount").arg("--bind").arg(hosts).arg("/etc/hosts").status().unwrap().success());
    let files = Ca::new(&cluster.place.path(""), "test").sign_hosts(&["shop.test"], "site", 1);
    machine
        .write("/var/site.pem", [files.certificate, files.key].map(|path| fs::read(path).unwrap()).concat());
    machine.ask("fleetctl secret set certificate.site /var/site.pem");
    deploy(machine, "ENTRY_POINT=websecure REPLICAS=1");
    let backend = machine.ask("netd status | awk '/^shop-web@/ { printf $3 }'");

    let mut rows = vec![("netd-proxy", 443, Vec::new())];
    let directory = std::env::var("PROA_PROXIES").unwrap_or_default();
    for (name, port, config, arguments) in PEERS.into_iter().filter(|_| !directory.is_empty()) {
        fs::copy(Path::new(&directory).join(name), machine.host_path(&format!("/var/{name}"))).unwrap();
        machine.write(&format!("/var/{name}.yaml"), config.replace("BACKEND", &backend));
        machine.ask(&format!("systemd-run --unit {name} /var/{name} {arguments}/var/{name}.yaml"));
        machine.wait_for(&format!("curl -fsSk --connect-to ::127.0.0.1: https://shop.test:{port}"));
        rows.push((name, port, Vec::new()));
    }
    for _ in 0..ROUNDS {
        rows.iter_mut()
            .for_each(|(unit, port, rates)| rates.push(requests_per_cpu_second(machine, unit, *port)));
    }
    rows.iter_mut().for_each(|(_, _, rates)| rates.sort_by(f64::total_cmp));
    for (unit, _, rates) in &rows {
        let (median, own) = (rates[ROUNDS / 2], rows[0].2[ROUNDS / 2]);
        println!(
            "{unit}: {median:.0} requests per CPU second ({:.0} to {:.0}); Proa serves {:.2} times as many",
            rates[0],
            rates[ROUNDS - 1],
            own / median
        );
    }
    print!("{}", machine.ask("for u in netd netd-dns netd-proxy; do echo $u $(grep RssAnon /proc/$(systemctl show -P MainPID $u)/status); done"));
}
