//! The service manager's notification socket and watchdog.

use std::{
    env,
    io::Result,
    os::unix::net::{SocketAddr, UnixDatagram},
    process,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

/// Pings per `WatchdogSec=`, so that three in a row may be late or lost.
const PINGS_PER_TIMEOUT: u32 = 4;
/// The most pings per [`watchdog_interval`]. For each one, systemd reads several files in `/proc`.
const MAX_PINGS_PER_INTERVAL: u32 = 4;

/// Tells systemd `state`, such as `READY=1`; does nothing outside of it.
///
/// Source: sd_notify(3). An address that starts with `@` is abstract.
///
/// # Errors
/// What the socket says; a daemon may go on without being heard.
pub fn notify(state: &str) -> Result<()> {
    send(state, false)
}

/// The period at which to call [`watchdog_ping`]: a quarter of the unit's `WatchdogSec=`.
///
/// `None` if systemd does not watch this process. Source: sd_watchdog_enabled(3).
pub fn watchdog_interval() -> Option<Duration> {
    let pid = env::var("WATCHDOG_PID").ok();
    interval(&env::var("WATCHDOG_USEC").ok()?, pid.as_deref(), process::id())
}

/// Resets systemd's watchdog timer. Call it only while the daemon makes progress.
///
/// Never blocks: if systemd does not read its socket, the ping is dropped. So is one that closely follows another.
pub fn watchdog_ping() {
    static NEXT: Mutex<Option<Instant>> = Mutex::new(None);
    let (mut next, now) = (NEXT.lock().unwrap_or_else(PoisonError::into_inner), Instant::now());
    if *next <= Some(now) && send("WATCHDOG=1", true).is_ok() {
        *next = watchdog_interval().map(|interval| now + interval / MAX_PINGS_PER_INTERVAL);
    }
}

fn interval(timeout_us: &str, watched_pid: Option<&str>, own_pid: u32) -> Option<Duration> {
    if watched_pid.is_some_and(|pid| pid.parse::<u32>() != Ok(own_pid)) {
        return None;
    }
    let timeout_us = timeout_us.parse::<u64>().ok().filter(|timeout_us| *timeout_us > 0)?;
    Some(Duration::from_micros(timeout_us) / PINGS_PER_TIMEOUT)
}

fn send(state: &str, nonblocking: bool) -> Result<()> {
    let Some(path) = env::var_os("NOTIFY_SOCKET") else { return Ok(()) };
    let path = path.to_string_lossy();
    let address = match path.strip_prefix('@') {
        #[cfg(target_os = "linux")]
        Some(name) => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)?,
        #[cfg(not(target_os = "linux"))]
        Some(_) => return Err(std::io::ErrorKind::Unsupported.into()),
        None => SocketAddr::from_pathname(&*path)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.set_nonblocking(nonblocking)?;
    socket.send_to_addr(state.as_bytes(), &address).map(drop)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_watched_process_pings() {
        let five = Some(Duration::from_secs(5));
        assert_eq!(interval("20000000", None, 7), five);
        assert_eq!(interval("20000000", Some("7"), 7), five);
        assert_eq!(interval("20000000", Some("8"), 7), None);
        assert_eq!(interval("0", None, 7), None);
        assert_eq!(interval("soon", None, 7), None);
    }
}
