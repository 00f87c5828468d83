//! The demo cluster's context and its dashboard.

use std::io::{self, BufRead, BufReader};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::{Cluster, Machine, spawn};

/// The variables that would take precedence over the demo's context, and might lead to a real cluster.
pub const OVERRIDES: [&str; 6] = [
    "PROA_CONTEXT",
    "PROA_IDENTITY",
    "FLEETCTL_ENDPOINT",
    "ETCDCTL_ENDPOINTS",
    "LOCKSMITHCTL_ENDPOINT",
    "OMAHACTL_ENDPOINT",
];

/// Makes a client use the context in `dir`.
pub fn in_context<'a>(command: &'a mut Command, dir: &Path) -> &'a mut Command {
    OVERRIDES.iter().fold(command.env("PROA_CONFIG_DIR", dir), |command, name| command.env_remove(name))
}

/// A running `proactl dashboard`.
pub struct Dashboard {
    /// Its address, with the access token.
    pub url: String,
    process: Child,
}

impl Dashboard {
    /// Saves a context in `dir`, which has the identity `you.key`, and serves its dashboard.
    ///
    /// # Errors
    /// `proactl` fails. It prints the reason.
    pub fn start(proa: &Path, cluster: &Cluster, dir: &Path) -> io::Result<Self> {
        let proactl = |arguments: &[&str]| {
            let mut command = Command::new(proa);
            in_context(&mut command, dir).arg("proactl").args(arguments);
            command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::inherit()).process_group(0);
            command
        };
        let list = |endpoint: fn(&Machine) -> String| {
            cluster.machines.iter().map(endpoint).collect::<Vec<_>>().join(",")
        };
        let mut add = proactl(&["context", "add", "demo", "--endpoints", &list(Machine::api_endpoint)]);
        add.args(["--store-endpoints", &list(Machine::etcd_endpoint), "--identity"])
            .arg(dir.join("you.key"))
            .output()?;
        let mut process = spawn::spawn(proactl(&["dashboard", "--context=demo", "--no-browser"]), None)?;
        let line =
            process.stdout.take().and_then(|output| BufReader::new(output).lines().next()).transpose()?;
        let url = line.and_then(|line| Some(line.split_once(' ')?.1.to_owned()));
        Ok(Self { url: url.ok_or_else(|| io::Error::other("the dashboard did not start"))?, process })
    }
}

impl Drop for Dashboard {
    fn drop(&mut self) {
        let _ = self.process.kill().and_then(|()| self.process.wait());
    }
}
