//! The service manager's notification socket and watchdog.

use std::{
    env,
    io::{IoSlice, Read, Result},
    mem::MaybeUninit,
    os::fd::AsFd,
    os::unix::net::{SocketAddr, UnixDatagram, UnixStream},
    process,
    sync::{Mutex, PoisonError},
    time::{Duration, Instant},
};

use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};

/// Covers a `daemon-reload` on a busy machine.
const BARRIER_TIMEOUT: Duration = Duration::from_secs(30);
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

/// Waits until systemd has processed all earlier notifications. It ignores those of a process that it has already
/// reaped, so call this before exiting. Source: sd_notify_barrier(3).
///
/// # Errors
/// If the socket fails, or systemd does not respond in time.
pub fn barrier() -> Result<()> {
    let Some(socket) = connect()? else { return Ok(()) };
    let (mut ours, theirs) = UnixStream::pair()?;
    let (descriptors, mut space) =
        ([theirs.as_fd()], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    socket.set_write_timeout(Some(BARRIER_TIMEOUT))?;
    sendmsg(&socket, &[IoSlice::new(b"BARRIER=1")], &mut control, SendFlags::empty())?;
    drop(theirs);
    // systemd acknowledges by closing its copy.
    ours.set_read_timeout(Some(BARRIER_TIMEOUT))?;
    ours.read_to_end(&mut Vec::new()).map(drop)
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
    let Some(socket) = connect()? else { return Ok(()) };
    socket.set_nonblocking(nonblocking)?;
    socket.send(state.as_bytes()).map(drop)
}

/// The notification socket, or `None` outside of systemd.
fn connect() -> Result<Option<UnixDatagram>> {
    let Some(path) = env::var_os("NOTIFY_SOCKET") else { return Ok(None) };
    let path = path.to_string_lossy();
    let address = match path.strip_prefix('@') {
        #[cfg(target_os = "linux")]
        Some(name) => <SocketAddr as std::os::linux::net::SocketAddrExt>::from_abstract_name(name)?,
        #[cfg(not(target_os = "linux"))]
        Some(_) => return Err(std::io::ErrorKind::Unsupported.into()),
        None => SocketAddr::from_pathname(&*path)?,
    };
    let socket = UnixDatagram::unbound()?;
    socket.connect_addr(&address).map(|()| Some(socket))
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
