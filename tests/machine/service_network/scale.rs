//! A thousand services. The test prints memory use, update latency and throughput.

use std::time::{Duration, Instant};

use serde_json::json;

use super::{
    Stacks,
    replica::{TIMEOUT, get},
    service_address, start,
};

#[test]
#[ignore = "a benchmark"]
fn a_thousand_services_are_routed() {
    let Some(Stacks { cluster, web, db, .. }) = start() else { return };
    let [_, two, three] = &cluster.machines[..] else { unreachable!() };
    let memory = "for u in netd netd-dns; do echo $u $(grep RssAnon /proc/$(systemctl show -P MainPID $u)/status); done";
    eprint!("with 3 services:\n{}", three.ask(memory));

    // With its netd stopped, machine 2 can have records that all lead to its one replica.
    let id = two.ask("systemctl stop netd; cat /etc/machine-id");
    let publish = |ports: std::ops::Range<u16>| {
        let puts = ports.map(|port| {
            let ports = [json!({ "published": port, "target": 80, "protocol": "tcp" })];
            let network =
                json!({ "networks": { "back": { "names": [format!("s{port}")] } }, "ports": ports });
            let endpoint = json!({
                "address": web[1].address, "health": "healthy", "service": format!("s{port}"),
                "definition": { "stack": "shop", "network": network },
            });
            format!("put /proa/network/endpoints/{}/s{port}@1 {:?}\n", id.trim(), endpoint.to_string())
        });
        two.write("/tmp/txn", format!("\n{}\n\n", puts.collect::<String>()));
        two.ask("etcdctl txn </tmp/txn");
    };
    (10_000..11_000).step_by(100).for_each(|first| publish(first..first + 100));
    three.wait_for(&db.exec("wget -qO- s10999"));
    for port in 11_000..11_003 {
        let start = Instant::now();
        publish(port..port + 1);
        while get(&format!("10.99.0.3:{port}")).is_err() {
            assert!(start.elapsed() < TIMEOUT, "port {port} was not published");
            std::thread::sleep(Duration::from_millis(10));
        }
        eprintln!("a new port answered after {:?}", start.elapsed());
        three.wait_for(&db.exec(&format!("wget -qO- s{port}")));
    }
    eprint!("with 1,000 services:\n{}", three.ask(memory));

    let mut paths =
        [web[1].address.clone(), service_address(three, "s10999")].map(|address| (address, Vec::new()));
    for round in 0..62 {
        let ((address, times), start) = (&mut paths[round % 2], Instant::now());
        assert_eq!(db.get(&format!("{address}:80/large")).unwrap().len(), 10_000_000);
        times.push(start.elapsed());
    }
    let [direct, service] = paths.map(|(_, mut times)| *times.select_nth_unstable(15).1);
    eprintln!("median time for 10 MB: {direct:?} directly, {service:?} through a service address");
}
