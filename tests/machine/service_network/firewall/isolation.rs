//! The isolation table of `docs/service-network.md`: each of its sources tries each kind of destination.

use std::{fs::File, net::TcpListener, thread};

use proa_test_support::namespaces::run;
use serde_json::json;

use super::{Replica, SILENCE, Site, TIMEOUT, connects, inside, listen, namespace_of};
use crate::service_network::service_address;

/// The rows of the manual's table, and the groups of destinations that each reaches.
#[rustfmt::skip]
const ROWS: [(&str, &str); 7] = [
    ("A replica",                                        "service public private listed bridge lan internet"),
    ("A replica with `x-proa.access`",                   "service public private cluster listed store bridge lan internet link-local"),
    ("A replica whose networks are all `internal`",      "service"),
    ("A container of a plain unit",                      "public private cluster listed store bridge lan internet link-local plain"),
    ("An outside host on the machines' private network", "public private cluster listed lan"),
    ("Any other outside host",                           "public internet link-local"),
    ("A process on a machine, or a container with host networking",
                                                         "service other public private cluster listed store bridge lan internet link-local plain"),
];

pub fn check(site: &Site) {
    let manual = include_str!("../../../../docs/service-network.md");
    let section = manual.split("\n## ").find(|it| it.starts_with("Isolation")).unwrap();
    let sources = section.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    assert_eq!(sources.skip(1).collect::<Vec<_>>(), ROWS.map(|(source, _)| source));

    let (one, web) = (&site.cluster.machines[0], &site.web);
    let replica = |unit, network: &str, is_internal: bool, access: &[&str]| {
        Replica::start(
            one,
            unit,
            &json!({ "networks": { network: { "internal": is_internal } }, "access": access }),
        )
    };
    let all = ["store", "cluster", "link-local"];
    let [app, tool, db, blog] = [
        replica("shop-app@1", "front", false, &[]),
        replica("shop-tool@1", "front", false, &all),
        replica("shop-db@1", "back", true, &all),
        replica("blog-db@1", "blog", false, &[]),
    ];
    inside(&site.neighbour, || run("ip addr add 169.254.0.254/32 dev public"));
    one.ask("ip route add 169.254.0.254 via 192.0.2.254");
    one.ask(
        "set -e; docker network create --subnet 172.30.0.0/24 --interface-name apps apps
         docker run -d --name plain -p 8090:80 -p 10.99.0.1:8091:80 busybox httpd -f -h /www
         docker run -d --name client busybox httpd -f -h /www
         docker run -d --name named --network apps busybox httpd -f -h /www",
    );
    let inspect = |name, field| one.ask(&format!("docker inspect -f '{field}' {name}")).trim().to_owned();
    let [plain, named] = ["client", "named"].map(|name| namespace_of(one, &inspect(name, "{{.State.Pid}}")));
    let container = |name| inspect(name, "{{range .NetworkSettings.Networks}}{{.IPAddress}}{{end}}") + ":80";
    let _programs = ["0.0.0.0:9000", "10.99.0.1:9001", "0.0.0.0:9002"].map(|address| listen(one, address));
    let outside = || TcpListener::bind("0.0.0.0:9000").unwrap();
    let _hosts = [outside(), inside(&site.neighbour, outside)];

    #[rustfmt::skip]
    let destinations = [
        // Replicas and service addresses, with and without a network in common.
        ("service",  format!("{}:80", web.address)),
        ("service",  format!("{}:80", service_address(one, "shop-web"))),
        ("other",    format!("{}:80", blog.address)),
        ("other",    format!("{}:80", service_address(one, "blog-db"))),
        // The ports of a service (808x), a plain container (809x) and a program (900x).
        ("public",   "192.0.2.1:8080".into()),
        ("public",   "192.0.2.1:8090".into()),
        ("public",   "192.0.2.1:9000".into()),
        ("private",  "10.99.0.1:8080".into()),
        ("private",  "10.99.0.1:8081".into()),
        ("private",  "10.99.0.1:8091".into()),
        ("private",  "10.99.0.1:9000".into()),
        ("private",  "10.99.0.1:9001".into()),
        // The cluster's default ports, a configured one, and those of `firewall.cluster-ports`.
        ("cluster",  "192.0.2.1:2387".into()),
        ("cluster",  "192.0.2.1:2379".into()),
        ("cluster",  "192.0.2.1:4001".into()),
        ("cluster",  "10.99.0.2:2387".into()),
        ("cluster",  "10.99.0.2:2379".into()),
        ("listed",   "192.0.2.1:2381".into()),
        ("listed",   "192.0.2.1:9002".into()),
        ("listed",   "192.0.2.1:8082".into()),
        ("store",    "172.17.42.1:2379".into()),
        ("bridge",   "172.17.42.1:9000".into()),
        ("lan",      "10.99.0.254:9000".into()),
        ("internet", "192.0.2.254:9000".into()),
        ("link-local", "169.254.0.254:9000".into()),
        ("plain",    container("plain")),
        ("plain",    container("named")),
    ];

    let (lan, machine) = (File::open("/proc/thread-self/ns/net").unwrap(), namespace_of(one, "1"));
    let sources = [
        (0, &app.namespace),
        (1, &tool.namespace),
        (2, &db.namespace),
        (3, &plain),
        (3, &named),
        (4, &lan),
        (5, &site.neighbour),
        (6, &machine),
    ];
    assert_eq!(mismatches(&sources, &destinations), [""; 0]);
    one.ask(&format!("docker run --rm --network host busybox wget -qO- {}", service_address(one, "blog-db")));

    // A ruleset of the operator's starts with this line. The stopped netd cannot repair its own table.
    one.ask("systemctl stop netd; nft flush ruleset");
    one.wait_for("nft list table ip proa-services && nft list table inet netavark | grep 8091");
    one.wait_for("systemctl list-jobs | grep 'No jobs'");
    one.ask("systemctl start netd");
    for damage in [
        "flush chain inet proa forward",
        "insert rule inet proa input accept",
        "add table inet proa '{ flags dormant; }'",
    ] {
        let intact = one.ask("nft list table inet proa | md5sum");
        one.ask(&format!("nft {damage}"));
        one.wait_for(&format!("nft list table inet proa | md5sum | grep {}", &intact[..32]));
    }
    assert_eq!(mismatches(&sources, &destinations), [""; 0], "after the repairs");
}

/// Tries all connections at once. Each source is its row's index and its namespace.
fn mismatches(sources: &[(usize, &File)], destinations: &[(&str, String)]) -> Vec<String> {
    let attempt = |(row, namespace): &(usize, &File), (group, address): &(&str, String)| {
        let (source, reached) = ROWS[*row];
        let want = reached.split(' ').any(|word| word == *group);
        let is_connected = inside(namespace, || connects(address, if want { TIMEOUT } else { SILENCE }));
        (is_connected != want)
            .then(|| format!("{source} to {address} ({group}): connected is {is_connected}"))
    };
    thread::scope(|scope| {
        let pairs = sources.iter().flat_map(|source| destinations.iter().map(move |it| (source, it)));
        let attempts: Vec<_> = pairs.map(|(source, it)| scope.spawn(move || attempt(source, it))).collect();
        attempts.into_iter().filter_map(|attempt| attempt.join().unwrap()).collect()
    })
}
