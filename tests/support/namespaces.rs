//! Computers on one network, each in a network namespace of its own.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use super::etcd::wait_for;
use super::prerequisites::in_namespaces;

/// Runs `body` where it may make a [`Network`].
pub fn alone(body: impl FnOnce()) {
    if in_namespaces() {
        body();
    }
}

pub(crate) fn run(line: &str) {
    let status = Command::new("sh").args(["-ec", line]).status().unwrap();
    assert!(status.success(), "{line}");
}

/// Computers at 10.99.0.1 and so on; they end with it.
pub struct Network {
    computers: Vec<Child>,
}

impl Network {
    pub fn new(count: usize) -> Self {
        run("ip link add br0 type bridge && ip link set br0 up");
        let here = std::fs::read_link("/proc/self/ns/net").unwrap();
        let computers = (1..=count).map(|number| {
            let mut sleep = Command::new("unshare");
            let child = sleep.args(["--net", "sleep", "infinity"]).stdin(Stdio::null()).spawn().unwrap();
            let pid = child.id();
            wait_for("a network namespace", || {
                let there = std::fs::read_link(format!("/proc/{pid}/ns/net")).ok()?;
                (there != here).then_some(())
            });
            run(&format!(
                "ip link add v{number} type veth peer name eth0 netns {pid}
                 ip link set v{number} master br0 up
                 nsenter --net=/proc/{pid}/ns/net sh -ec 'ip link set lo up
                     ip addr add 10.99.0.{number}/24 dev eth0
                     ip link set eth0 up'"
            ));
            child
        });
        Self { computers: computers.collect() }
    }

    /// A command of a computer, from 1. It is told nothing of this one's environment.
    pub fn command(&self, number: usize, program: &Path) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/proc/{}/ns/net", self.computers[number - 1].id()));
        command.arg(program).env_clear().env("PATH", std::env::var_os("PATH").unwrap_or_default());
        command
    }
}

impl Drop for Network {
    fn drop(&mut self) {
        for computer in &mut self.computers {
            // It may have ended with the namespaces.
            let _ = computer.kill();
            let _ = computer.wait();
        }
    }
}
