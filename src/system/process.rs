//! Processes by pidfd, and waits for descriptors.

use std::io;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec};
use rustix::process::{Pid, PidfdFlags, WaitOptions, pidfd_open, waitpid};

/// A pidfd. It becomes readable when the process exits.
pub struct Process {
    /// Its ID.
    pub pid: libc::pid_t,
    descriptor: OwnedFd,
}

impl Process {
    /// Opens a process that has not been reaped.
    pub fn open(pid: libc::pid_t) -> io::Result<Self> {
        let descriptor =
            pidfd_open(Pid::from_raw(pid.max(0)).ok_or(io::ErrorKind::InvalidInput)?, PidfdFlags::empty())?;
        Ok(Self { pid, descriptor })
    }

    /// Sends a signal, unless the process has exited. It may be a real-time signal, which rustix has no name for.
    pub fn signal(&self, signal: libc::c_int) {
        // SAFETY: the descriptor is open, and the signal information may be null.
        unsafe { libc::syscall(libc::SYS_pidfd_send_signal, self.descriptor.as_raw_fd(), signal, 0usize, 0) };
    }

    /// Signals the process group of a child that has not been reaped.
    pub fn signal_group(&self, signal: libc::c_int) {
        // SAFETY: the call takes no pointer.
        if unsafe { libc::killpg(self.pid, signal) } != 0 {
            self.signal(signal);
        }
    }

    /// Waits for its exit, and returns whether that came in time.
    pub fn exits_within(&self, timeout: Duration) -> bool {
        readable(&[self.as_fd()], Some(timeout)).is_some()
    }

    /// Waits for a child. Returns its exit status, or 128 plus the number of the signal that killed it.
    pub fn reap(self) -> io::Result<u8> {
        let (_, status) = waitpid(Pid::from_raw(self.pid), WaitOptions::empty())?.expect("the call blocks");
        Ok(status.exit_status().unwrap_or(128 + status.terminating_signal().unwrap_or(0)) as u8)
    }
}

impl AsFd for Process {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

/// The index of the first descriptor that is readable or closed, or `None` after the timeout.
pub fn readable(descriptors: &[BorrowedFd], timeout: Option<Duration>) -> Option<usize> {
    poll(&descriptors.iter().map(|descriptor| (*descriptor, libc::POLLIN)).collect::<Vec<_>>(), timeout)
}

/// The index of the first descriptor with one of its events, or `None` after the timeout.
pub fn poll(wanted: &[(BorrowedFd, libc::c_short)], timeout: Option<Duration>) -> Option<usize> {
    let entry = |&(descriptor, events)| {
        PollFd::from_borrowed_fd(descriptor, PollFlags::from_bits_retain(events as u16))
    };
    let (mut set, started) = (Vec::from_iter(wanted.iter().map(entry)), Instant::now());
    loop {
        let left = timeout.and_then(|all| Timespec::try_from(all.saturating_sub(started.elapsed())).ok());
        // Its errors, EINTR and ENOMEM, are transient.
        if rustix::event::poll(&mut set, left.as_ref()).is_ok() {
            return set.iter().position(|entry| !entry.revents().is_empty());
        }
    }
}
