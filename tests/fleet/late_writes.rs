//! A write that has failed for fleetd can still reach the store, as when TCP retransmits it after a partition.

use std::io::{Read, Write, copy, sink};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::process::Command;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::sync::{Arc, Mutex};
use std::{fs, thread, time::Duration};

use proa_test_support::etcd::proa;
use proa_test_support::fleet::{Machine, PATIENCE, Store, can_run_machines, wait_until};

/// The silence after which a request is taken as complete.
const REQUEST_GAP: Duration = Duration::from_millis(100);

/// A request that was withheld, and its open connection to the store.
type Withheld = (Vec<u8>, TcpStream);

/// Starts a proxy that withholds the first request with both `texts`, and disconnects its client. Returns its port.
fn start_proxy(store: &Store, texts: [&'static str; 2]) -> (u16, Receiver<Withheld>) {
    let (listener, address) = (TcpListener::bind("127.0.0.1:0").unwrap(), store.url().replace("http://", ""));
    let (port, (sender, receiver)) = (listener.local_addr().unwrap().port(), channel());
    let once = Arc::new(Mutex::new(Some(sender)));
    thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let (Ok(server), once) = (TcpStream::connect(&address), Arc::clone(&once)) else { continue };
            let (mut responses, mut back) = (server.try_clone().unwrap(), client.try_clone().unwrap());
            thread::spawn(move || {
                copy(&mut responses, &mut back).or_else(|_| copy(&mut responses, &mut sink()))
            });
            thread::spawn(move || forward(client, server, texts, &once));
        }
    });
    (port, receiver)
}

fn forward(
    mut client: TcpStream,
    mut server: TcpStream,
    texts: [&str; 2],
    once: &Mutex<Option<Sender<Withheld>>>,
) {
    let mut buffer = vec![0; 1 << 16];
    while let Ok(length @ 1..) = client.read(&mut buffer) {
        let mut request = buffer[..length].to_vec();
        let is_match = texts.iter().all(|text| String::from_utf8_lossy(&request).contains(text));
        let sender = once.lock().unwrap().take_if(|_| is_match);
        if let Some(sender) = sender {
            client.set_read_timeout(Some(REQUEST_GAP)).unwrap();
            client.read_to_end(&mut request).unwrap_err();
            client.shutdown(Shutdown::Both).unwrap();
            return sender.send((request, server)).unwrap();
        }
        if server.write_all(&request).is_err() {
            return;
        }
    }
}

/// Delivers a write about a unit after the unit was destroyed. The next unit, with the same lock, must not notice.
fn deliver_late(texts: [&'static str; 2]) {
    if !can_run_machines() {
        return;
    }
    let root = tempfile::tempdir().unwrap();
    let store = Store::start(root.path());
    let (port, withheld) = start_proxy(&store, texts);
    let machine = Machine::with_systemd(root.path(), 1, &store.through_proxy(port));
    // The commands must not share the connection that is lost.
    let operator = Machine::without_systemd(root.path(), 2, &store);
    let list = |command: &str, field: &str| {
        String::from_utf8(operator.fleetctl(&[command, "--no-legend", field]).stdout).unwrap()
    };
    wait_until("both machines are listed", || list("list-machines", "--fields=ip").lines().count() == 2);
    let start = |name: &str| {
        let path = root.path().join(name).display().to_string();
        fs::write(
            &path,
            "[Service]\nExecStart=/bin/sleep 100000\n[X-Fleet]\nMachineMetadata=number=1\nLock=shared\n",
        )
        .unwrap();
        operator.fleetctl_ok(&["start", "--no-block", &path]);
        wait_until("the unit runs", || {
            list("list-units", "--fields=sub,unit").contains(&format!("running\t{name}"))
        });
    };

    start("late.service");
    let (request, mut connection) = withheld.recv_timeout(PATIENCE).unwrap();
    operator.fleetctl_ok(&["destroy", "late"]);
    wait_until("no unit is listed", || list("list-units", "--fields=unit").is_empty());
    wait_until("the lock is released", || {
        let get = ["etcdctl", "--endpoints", &store.url(), "get", "/proa/fleet/locks/shared"];
        let output = Command::new(proa()).args(get).output().unwrap();
        output.status.success() && output.stdout.is_empty()
    });
    connection.write_all(&request).unwrap();
    start("next.service");
    assert_eq!(list("list-units", "--fields=unit"), "next.service\n", "{}", machine.log());
}

#[test]
fn a_late_report_does_not_bring_a_destroyed_unit_back() {
    deliver_late(["states/late.service/", r#""active":"#]);
}

#[test]
fn a_late_acquisition_does_not_take_a_released_lock() {
    deliver_late(["locks/shared", " late.service"]);
}
