//! `--tunnel`: reaches fleetd through sockets that `ssh` forwards.

use std::fs::{self, DirBuilder};
use std::io::{BufRead, BufReader, Read};
use std::os::unix::fs::DirBuilderExt;
use std::path::Path;
use std::process::{Child, Stdio};

use proa_fleet_client::client::Endpoint;

use super::client::{Client, Host, not_started};
use crate::fleetctl::args::Fleetctl;

const REMOTE_SOCKET: &str = "/var/run/fleet.sock";
/// The line by which the remote shell confirms the login. By then, ssh listens on the local sockets.
const READY: &str = "fleetctl-tunnel-ready";
/// The most that login scripts may print before [`READY`].
const MAX_GREETING_BYTES: u64 = 1 << 20;
/// A shared connection would keep the forwardings after fleetctl has exited.
const FLAGS: [&str; 5] =
    ["-T", "-a", "-oControlPath=none", "-oExitOnForwardFailure=yes", "-oServerAliveInterval=15"];

/// A running `ssh`. It exits when its standard input closes, so it ends even if fleetctl is killed.
pub struct Tunnel {
    ssh: Child,
    /// The local sockets. They are unlinked and used through `/proc/self/fd`, so no file is left behind.
    #[cfg(target_os = "linux")]
    sockets: Vec<fs::File>,
    /// Other systems can reach a socket only by its name, so their directory stays until the end.
    directory: std::path::PathBuf,
}

impl Tunnel {
    /// With `--tunnel`, logs in and redirects the endpoints, by default that host's own fleetd, through it.
    pub fn open(args: &Fleetctl, endpoints: &mut Vec<Endpoint>) -> Result<Option<Self>, String> {
        let client = Client::new(args)?;
        let Some(host) = &client.tunnel else { return Ok(None) };
        if endpoints.is_empty() {
            endpoints.push(Endpoint::socket(REMOTE_SOCKET));
        }
        let suffix =
            proa_base::random::random().map(u32::from_ne_bytes).map_err(|error| error.to_string())?;
        let directory = std::env::temp_dir().join(format!("fleetctl-{suffix:08x}"));
        let created = DirBuilder::new().mode(0o700).create(&directory);
        created.map_err(|error| format!("cannot create {}: {error}", directory.display()))?;
        let tunnel = Self::connect(&client, host, endpoints, &directory);
        if cfg!(target_os = "linux") || tunnel.is_err() {
            let _ = fs::remove_dir_all(&directory);
        }
        tunnel.map(Some).map_err(|error| format!("cannot open an SSH tunnel to {}: {error}", host.name))
    }

    fn connect(
        client: &Client,
        host: &Host,
        endpoints: &mut [Endpoint],
        directory: &Path,
    ) -> Result<Self, String> {
        let path = |index: usize| directory.join(index.to_string());
        let mut flags = FLAGS.map(str::to_owned).to_vec();
        for (index, endpoint) in endpoints.iter().enumerate() {
            flags.push(format!("-L[{}]:{}", path(index).display(), endpoint.address()));
        }
        let mut command = client.command(host, &flags);
        command.arg(format!("echo {READY}; exec cat")).stdin(Stdio::piped()).stdout(Stdio::piped());
        let mut tunnel = Self {
            ssh: command.spawn().map_err(not_started)?,
            directory: directory.to_owned(),
            #[cfg(target_os = "linux")]
            sockets: Vec::new(),
        };
        let output = tunnel.ssh.stdout.as_mut().expect("it is piped").take(MAX_GREETING_BYTES);
        let mut lines = BufReader::new(output).split(b'\n').map_while(Result::ok);
        if !lines.any(|line| line.ends_with(READY.as_bytes())) {
            return Err(
                "the login failed; check the host key, and that the machine has your public key".into()
            );
        }
        for (index, endpoint) in endpoints.iter_mut().enumerate() {
            let socket = tunnel
                .hold(&path(index))
                .map_err(|error| format!("ssh did not forward {endpoint}: {error}"))?;
            *endpoint = endpoint.clone().through(socket);
        }
        Ok(tunnel)
    }

    #[cfg(target_os = "linux")]
    fn hold(&mut self, socket: &Path) -> std::io::Result<std::path::PathBuf> {
        use std::os::{fd::AsRawFd, unix::fs::OpenOptionsExt};
        let socket = fs::File::options().read(true).custom_flags(libc::O_PATH).open(socket)?;
        let path = format!("/proc/self/fd/{}", socket.as_raw_fd());
        self.sockets.push(socket);
        Ok(path.into())
    }

    #[cfg(not(target_os = "linux"))]
    fn hold(&mut self, socket: &Path) -> std::io::Result<std::path::PathBuf> {
        socket.canonicalize()
    }
}

impl Drop for Tunnel {
    fn drop(&mut self) {
        // It may have exited already.
        let _ = self.ssh.kill();
        let _ = self.ssh.wait();
        let _ = fs::remove_dir_all(&self.directory);
    }
}
