//! `proa-qemu check`: tests that an image runs the demo, and that its machine installs a release from a feed.

use std::error::Error;
use std::fs;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Command, ExitCode, Stdio};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use proa_base::cli;
use proa_qemu::{Cluster, dashboard::in_context, file_server};

use crate::session::{self, HOST, Running, Stopped, Wanted};

/// The exit status if the image fails before the update starts.
const FAILED_BEFORE_UPDATE: u8 = 3;
/// Longer than `update.boot-deadline`, after which a failing machine rolls back and reports why.
const UPDATED_WITHIN: Duration = Duration::from_secs(1200);
/// Each query costs the emulated machine a TLS handshake.
const QUERY_INTERVAL: Duration = Duration::from_secs(5);
/// The only machine has nowhere to drain to.
const PARAMETERS: &str = "feed.interval=10s update.poll-interval=10s update.good-after=15s update.lock-interval=5s \
                          update.drain-timeout=1s";
/// Starts the programs that the demo does not use, and lists the failed units. HAProxy runs only with a route.
const SMOKE_TEST: &str = "set -e
    for program in cryptsetup curl jq mdadm nft restic rsync sudo; do
        case $program in restic) restic version ;; *) $program --version ;; esac >/dev/null 2>&1 ||
            { echo \"$program does not run\"; exit 1; }
    done
    sshd -V 2>/dev/null; haproxy -v >/dev/null; openssl rand 1 >/dev/null
    ! systemctl --failed --plain --no-legend | grep .";

/// An update to test.
pub struct Update {
    /// The directory of a feed that lists the release on the channel `stable`, with security fixes.
    pub feed: PathBuf,
    /// The release.
    pub version: String,
}

/// Boots one machine, and checks it before and after the update.
///
/// # Errors
/// The first check that fails.
pub fn run(mut wanted: Wanted, update: Option<&Update>) -> Result<ExitCode, Box<dyn Error>> {
    let Some(Update { feed, version }) = update else {
        wanted.append = format!("feed.initial-url= {}", wanted.append);
        return session::run(&wanted, &|_, running| smoke_test(running));
    };
    let (listener, directory) = (TcpListener::bind((Ipv4Addr::LOCALHOST, 0))?, Arc::new(OnceLock::new()));
    let served: Arc<OnceLock<PathBuf>> = Arc::clone(&directory);
    file_server::serve(&listener, move |path| {
        let name = path.replace("%2B", "+");
        Some(("octet-stream", fs::read(served.get()?.join(Path::new(&name).file_name()?)).ok()?))
    })?;
    let port = listener.local_addr()?.port();
    wanted.append = format!("feed.initial-url=http://{HOST}:{port}/ {PARAMETERS} {}", wanted.append);
    let result = session::run(&wanted, &|cluster, running| {
        println!("\nthe feed now offers {version}");
        directory.get_or_init(|| feed.clone());
        wait_for_update(cluster, running, version)?;
        session::show_demo_page(cluster, running.port)?.map_or(Ok(()), Err)?;
        smoke_test(running)
    });
    result.or_else(|error| {
        if directory.get().is_some() {
            return Err(error);
        }
        eprintln!("proa-qemu: {}", cli::chain(&*error));
        Ok(ExitCode::from(FAILED_BEFORE_UPDATE))
    })
}

/// The output of a client command, or its error message.
fn ask(running: &Running<'_>, arguments: &[&str]) -> Result<String, String> {
    let mut command = Command::new(&running.fleet.proa);
    let output = in_context(&mut command, running.dir).args(arguments).stdin(Stdio::null()).output();
    let output = output.map_err(|error| error.to_string())?;
    let text = String::from_utf8_lossy(&[output.stdout, output.stderr].concat()).trim().to_owned();
    if output.status.success() { Ok(text) } else { Err(text) }
}

fn wait_for_update(cluster: &mut Cluster, running: &Running<'_>, version: &str) -> Result<(), Stopped> {
    let row = |table: &str| {
        let rows = ask(running, &["omahactl", table, "list", "--no-legend"]).ok()?;
        rows.lines().find(|row| row.split_whitespace().any(|it| it == version)).map(str::to_owned)
    };
    let outcome = session::poll(cluster, UPDATED_WITHIN, || {
        std::thread::sleep(QUERY_INTERVAL);
        let completed = row("instance").filter(|row| row.split_whitespace().any(|it| it == "complete"));
        completed.map(|_| Ok(())).or_else(|| row("failed").map(Err))
    })?;
    let status = ask(running, &["proactl", "update", "status"]).unwrap_or_else(|error| error);
    println!("\n$ proactl update status\n{status}");
    match outcome {
        Some(result) => Ok(result.map_err(|reason| format!("the update has failed: {reason}"))?),
        None => Err(format!("the update has not finished after {} s", UPDATED_WITHIN.as_secs()).into()),
    }
}

fn smoke_test(running: &Running<'_>) -> Result<(), Stopped> {
    let machines = running.fleet.machines()?;
    let address =
        machines.first().and_then(|it| it.split_whitespace().nth(1)).ok_or("no machine is listed")?;
    ask(running, &["proactl", "exec", "-m", address, "sh", "-c", SMOKE_TEST])
        .map_err(|output| format!("the machine fails its smoke test: {output}"))?;
    println!("\nthe image's programs start, and no unit has failed");
    Ok(())
}
