//! Prometheus metrics of the daemons. Each daemon writes its own to a local socket, and the machine API
//! serves them, so that one authenticated port covers a machine.

use std::collections::BTreeMap;
use std::fs::{self, DirBuilder};
use std::io::{self, Write};
use std::os::unix::{fs::DirBuilderExt, net::UnixListener};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, PoisonError};

/// The media type of the text format.
pub const CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";
const DIRECTORY: &str = "/run/proa/metrics";

/// The help text and value of each metric. Names of counters end in `_total`.
static METRICS: Mutex<BTreeMap<&str, (&str, f64)>> = Mutex::new(BTreeMap::new());

/// Adds to a counter.
pub fn add(name: &'static str, help: &'static str, amount: usize) {
    METRICS.lock().unwrap_or_else(PoisonError::into_inner).entry(name).or_insert((help, 0.0)).1 +=
        amount as f64;
}

/// Sets a gauge, or a counter that is kept elsewhere.
pub fn set(name: &'static str, help: &'static str, value: f64) {
    METRICS.lock().unwrap_or_else(PoisonError::into_inner).insert(name, (help, value));
}

/// All metrics of this process, in the text format.
pub fn render() -> String {
    measure_process();
    let metrics = METRICS.lock().unwrap_or_else(PoisonError::into_inner);
    let lines = metrics.iter().map(|(name, (help, value))| {
        let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
        format!("# HELP {name} {help}\n# TYPE {name} {kind}\n{name} {value}\n")
    });
    lines.collect()
}

fn measure_process() {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the pointer is to a live timespec.
    unsafe { libc::clock_gettime(libc::CLOCK_PROCESS_CPUTIME_ID, &raw mut time) };
    set(
        "process_cpu_seconds_total",
        "User and system CPU time.",
        time.tv_sec as f64 + time.tv_nsec as f64 / 1e9,
    );
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let resident = status.lines().find_map(|line| line.strip_prefix("VmRSS:")?.split_whitespace().next());
    if let Some(kib) = resident.and_then(|kib| kib.parse::<f64>().ok()) {
        set("process_resident_memory_bytes", "Resident memory size.", kib * 1024.0);
    }
    set(
        "process_open_fds",
        "Open file descriptors.",
        fs::read_dir("/proc/self/fd").map_or(0, Iterator::count) as f64,
    );
}

/// The socket of a daemon.
pub fn socket(daemon: &str) -> PathBuf {
    Path::new(DIRECTORY).join(daemon)
}

/// Writes the metrics to each client of the daemon's socket, on a new thread.
///
/// # Errors
/// The socket cannot be created.
pub fn serve(daemon: &str) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(DIRECTORY)?;
    // The previous process leaves its socket behind.
    let _ = fs::remove_file(socket(daemon));
    let listener = UnixListener::bind(socket(daemon))?;
    fs::set_permissions(socket(daemon), std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    let respond = move || {
        for client in listener.incoming() {
            if client.and_then(|mut client| client.write_all(render().as_bytes())).is_err() {
                std::thread::sleep(std::time::Duration::from_millis(100));
            }
        }
    };
    std::thread::Builder::new().name("metrics".into()).spawn(respond).map(drop)
}
