//! Computers on one network, each in a network namespace of its own.

use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Mutex, PoisonError};

use super::etcd::wait_for;
use super::prerequisites::in_namespaces;

/// Runs `body` where it may make a [`Network`].
pub fn alone(body: impl FnOnce()) {
    if in_namespaces() {
        body();
    }
}

pub fn run(line: &str) {
    let status = Command::new("sh").args(["-ec", line]).status().unwrap();
    assert!(status.success(), "{line}");
}

/// The test's own address on a [`Network`], and the machines' default gateway. It has no route out.
pub const GATEWAY: &str = "10.99.0.254";

/// Computers at 10.99.0.1 and so on; they end with it.
pub struct Network {
    computers: Mutex<Vec<Child>>,
}

/// Creates the namespace of a computer and connects it. Returns the process that keeps it alive.
fn connect(number: usize) -> Child {
    let here = std::fs::read_link("/proc/self/ns/net").unwrap();
    let mut sleep = Command::new("unshare");
    let child = sleep.args(["--net", "sleep", "infinity"]).stdin(Stdio::null()).spawn().unwrap();
    let pid = child.id();
    wait_for("a network namespace", || {
        let there = std::fs::read_link(format!("/proc/{pid}/ns/net")).ok()?;
        (there != here).then_some(())
    });
    run(&format!(
        "ip link add v{number} type veth peer name eth0 address 02:00:0a:63:00:{number:02x} netns {pid}
         ip link set v{number} master br0 up
         nsenter --net=/proc/{pid}/ns/net sh -ec 'ip link set lo up
             ip addr add 10.99.0.{number}/24 dev eth0
             ip link set eth0 up'"
    ));
    child
}

impl Network {
    pub fn new(count: usize) -> Self {
        // Without a MAC address of its own, a bridge changes it when ports come and go.
        run(&format!(
            "ip link set lo up
             ip link add br0 address 02:00:0a:63:00:fe type bridge
             ip addr add {GATEWAY}/24 dev br0
             ip link set br0 up"
        ));
        Self { computers: Mutex::new((1..=count).map(connect).collect()) }
    }

    /// Gives a computer a new network stack with the same addresses, as a reboot does.
    pub(crate) fn reset(&self, number: usize) {
        run(&format!("ip link del v{number}"));
        let computer = &mut self.computers.lock().unwrap()[number - 1];
        computer.kill().unwrap();
        computer.wait().unwrap();
        *computer = connect(number);
    }

    /// A command of a computer, from 1. It is told nothing of this one's environment.
    pub fn command(&self, number: usize, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", self.computers.lock().unwrap()[number - 1].id()));
        command.arg(program).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for computer in self.computers.get_mut().unwrap_or_else(PoisonError::into_inner) {
            // It may have ended with the namespaces.
            let _ = computer.kill();
            let _ = computer.wait();
        }
    }
}
