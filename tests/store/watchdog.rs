//! etcd pings systemd's watchdog in every mode, and only while it makes progress.

use std::fs::File;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use proa_test_support::etcd::{PATIENCE, free_url, quiet, wait_for};
use proa_test_support::prerequisites::may_mount;
use proa_test_support::process::{Process, etcdctl};

use crate::degraded::inject;

const WATCHDOG: Duration = Duration::from_secs(2);

/// A process that is started as systemd would, with the socket that it notifies.
struct Service {
    process: Process,
    socket: UnixDatagram,
    _dir: tempfile::TempDir,
}

impl Service {
    fn start(args: &str) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("notify");
        let socket = UnixDatagram::bind(&path).unwrap();
        let mut command = quiet(File::create(dir.path().join("log")).unwrap());
        command.arg("etcd").args(args.split(' ')).current_dir(dir.path());
        command.env("NOTIFY_SOCKET", path).env("WATCHDOG_USEC", WATCHDOG.as_micros().to_string());
        Self { process: Process(command.spawn().unwrap()), socket, _dir: dir }
    }

    fn pings_within(&self, timeout: Duration) -> bool {
        self.socket.set_read_timeout(Some(timeout)).unwrap();
        let mut buffer = [0; 64];
        while let Ok(length) = self.socket.recv(&mut buffer) {
            if &buffer[..length] == b"WATCHDOG=1" {
                return true;
            }
        }
        false
    }
}

fn member(client_url: &str, others: &str) -> String {
    let peer = free_url();
    format!(
        "--name=a --listen-client-urls={client_url} --advertise-client-urls={client_url} \
         --listen-peer-urls={peer} --initial-advertise-peer-urls={peer} --initial-cluster=a={peer}{others}"
    )
}

#[test]
fn every_mode_pings_even_without_a_cluster() {
    let address = || free_url().replace("http://", "");
    let modes = [
        member(&free_url(), ""),
        member(&free_url(), &format!(",b={},c={}", free_url(), free_url())),
        format!("--proxy=on --listen-client-urls={} --initial-cluster=b={}", free_url(), free_url()),
        format!("gateway start --listen-addr={} --endpoints={}", address(), address()),
        format!("grpc-proxy start --listen-addr={} --endpoints={}", address(), address()),
    ];
    let services: Vec<Service> = modes.iter().map(|args| Service::start(args)).collect();
    for (args, service) in modes.iter().zip(&services) {
        assert!((0..3).all(|_| service.pings_within(PATIENCE)), "{args}");
    }
}

#[test]
fn pings_stop_while_the_raft_thread_hangs() {
    // In its own user namespace, any user may trace.
    if !may_mount() {
        return;
    }
    let url = free_url();
    let service = Service::start(&member(&url, ""));
    wait_for("a write", || etcdctl(&url, &[], &["put", "k", "v"]).ok());
    assert!(service.pings_within(PATIENCE));
    let hang = inject(service.process.0.id(), Some("etcd-raft"), "futex", "delay_exit=600s");
    assert!((0..20).any(|_| !service.pings_within(WATCHDOG)), "the pings continue");
    drop(hang);
    assert!(service.pings_within(PATIENCE));
}
