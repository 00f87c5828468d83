//! The daemons ping systemd's watchdog, even while the store and the update server are down.

use std::{os::unix::net::UnixDatagram, process::Command};

use proa_test_support::{
    etcd::{free_url, proa},
    updater::{Machine, PATIENCE, Publisher, system},
};

#[test]
fn an_outage_of_the_store_is_no_hang() {
    let folder = tempfile::tempdir().unwrap();
    let path = |name: &str| folder.path().join(name);
    let machine = Machine::new(&path("machine"), 4, &Publisher::new(&path("keys")), &system(1 << 20, 1));
    let (endpoints, server) = (format!("--endpoints={}", free_url()), format!("--server={}/", free_url()));
    let updater = [machine.flags_of_updater(), vec![server, "--fleet=".to_owned()]].concat();
    let listen = |flag: &str| free_url().replace("http://", flag);
    let omahad = vec![
        listen("--listen="),
        listen("--api-listen="),
        format!("--packages={}", path("packages").display()),
    ];
    for (number, (daemon, flags, endpoints)) in [
        ("update_engine", &updater, &*endpoints),
        ("locksmithd", &updater, &endpoints),
        ("locksmithd", &updater, "--endpoints="),
        ("omahad", &omahad, &endpoints),
    ]
    .into_iter()
    .enumerate()
    {
        let notify = path(&format!("notify-{number}"));
        let socket = UnixDatagram::bind(&notify).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        let mut command = Command::new(proa());
        command.arg(daemon).args(flags).arg(endpoints).env_clear();
        let mut child = command.env("NOTIFY_SOCKET", notify).env("WATCHDOG_USEC", "200000").spawn().unwrap();
        let mut buffer = [0; 1024];
        let messages =
            std::iter::from_fn(|| socket.recv(&mut buffer).ok().map(|count| buffer[..count].to_vec()));
        let pings = messages.take(40).filter(|message| message == b"WATCHDOG=1").take(10).count();
        child.kill().unwrap();
        child.wait().unwrap();
        assert_eq!(pings, 10, "{daemon} {endpoints}");
    }
}
