//! The conntrack table of a virtual machine with 512 MiB.

use std::io::{self, Read, Write};
use std::net::TcpStream;
use std::sync::Barrier;
use std::thread;

use proa_test_support::{namespaces::run, traffic};

use super::site::Site;

const CONNECTIONS: usize = 30_000;
/// Each client stays below the default limit of 1,024 file descriptors.
const CLIENTS: usize = 40;
/// The machine's HAProxy as a web server that keeps its connections open.
const COMPOSE: &str = r#"
name: shop
services:
  web:
    image: demo.proa.test/busybox
    command: /host/ld-linux-x86-64.so.2 --library-path /host /haproxy -db -f /server.cfg
    volumes: [/usr/lib/x86_64-linux-gnu:/host:ro, /usr/bin/haproxy:/haproxy:ro]
    configs: [server.cfg]
    ports: ["8080:80"]
    ulimits: {nofile: 70000}
configs:
  server.cfg:
    content: |
      global
        maxconn 31000
        httpclient.ssl.verify none
      frontend web
        mode http
        timeout client 1h
        bind :80
        http-request return content-type text/plain string ok
"#;

fn exchange(mut stream: TcpStream) -> io::Result<TcpStream> {
    stream.write_all(b"GET / HTTP/1.1\r\nHost: a\r\n\r\n")?;
    let mut response = [0; 200];
    let length = stream.read(&mut response)?;
    let unexpected = || io::Error::other(response[..length].escape_ascii().to_string());
    response.starts_with(b"HTTP/1.1 200").then_some(stream).ok_or_else(unexpected)
}

/// Opens its share of the connections, and uses each again once all clients have theirs.
fn client(all_open: &Barrier) -> io::Result<()> {
    // SAFETY: the call takes no pointer, and this thread passes no descriptor to another.
    assert_eq!(unsafe { libc::unshare(libc::CLONE_FILES) }, 0);
    let open = |_| traffic::connect("10.99.0.1:8080").and_then(exchange);
    let streams: io::Result<Vec<_>> = (0..CONNECTIONS / CLIENTS).map(open).collect();
    all_open.wait();
    streams?.into_iter().try_for_each(|stream| exchange(stream).map(drop))
}

#[test]
#[ignore = "long: make prove"]
fn a_machine_with_512_mib_tracks_30_000_open_connections() {
    let Some(site) = Site::start("--size 1") else { return };
    let (operator, _machine) = (&site.operator, site.boot_cloud_image_directly(1));
    run("echo 10000 60000 >/proc/sys/net/ipv4/ip_local_port_range");
    operator.wait_for("fleetctl list-machines --no-legend 2>/dev/null", &["10.99.0.1"]);
    operator.write("compose.yaml", COMPOSE);
    operator.run("fleetctl up compose.yaml");

    let on_machine = |script: &str| operator.run(&format!("proactl exec -m 10.99.0.1 sh -c '{script}'"));
    let all_open = Barrier::new(CLIENTS + 1);
    let tracked = thread::scope(|scope| {
        let clients: Vec<_> = (0..CLIENTS).map(|_| scope.spawn(|| client(&all_open))).collect();
        all_open.wait();
        let tracked = on_machine("cat /proc/sys/net/netfilter/nf_conntrack_count; grep ^Mem /proc/meminfo");
        clients.into_iter().for_each(|client| client.join().unwrap().unwrap());
        tracked
    });
    assert!(tracked.lines().next().unwrap().parse::<usize>().unwrap() >= CONNECTIONS);
    let statistics = on_machine("cat /proc/net/stat/nf_conntrack");
    let rows: Vec<Vec<&str>> = statistics.lines().map(|line| line.split_whitespace().collect()).collect();
    for counter in ["insert_failed", "drop", "early_drop"] {
        let column = rows[0].iter().position(|name| *name == counter).unwrap();
        assert!(rows[1..].iter().all(|row| row[column] == "00000000"), "{counter}");
    }
}
