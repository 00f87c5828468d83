//! Safe wrappers for system calls that the standard library lacks.

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, ErrorKind, IoSliceMut};
use std::mem::{self, MaybeUninit};
use std::os::fd::{FromRawFd, IntoRawFd, OwnedFd};
use std::os::unix::net::UnixStream;
use std::ptr;
use std::sync::atomic::{AtomicI32, Ordering};

use rustix::fs::{Mode, OFlags, ResolveFlags, openat2};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::process::{getpid, set_child_subreaper};

/// Runs `spawn`, and becomes the parent of the processes that it leaves running.
pub fn adopting_orphans<T>(spawn: impl FnOnce() -> T) -> T {
    // Only an invalid argument could fail.
    let _ = set_child_subreaper(Some(getpid()));
    let result = spawn();
    let _ = set_child_subreaper(None);
    result
}

/// Reaps the exited children other than those in `keep`. A zombie in a container's PID namespace would keep the
/// container's first process from exiting.
pub fn reap_orphans(keep: &[libc::pid_t]) {
    loop {
        // SAFETY: all zeros is a valid siginfo, whose PID stays 0 if no child has exited.
        unsafe {
            let mut child: libc::siginfo_t = mem::zeroed();
            libc::waitid(libc::P_ALL, 0, &raw mut child, libc::WEXITED | libc::WNOHANG | libc::WNOWAIT);
            if child.si_pid() == 0 || keep.contains(&child.si_pid()) {
                return;
            }
            libc::waitpid(child.si_pid(), ptr::null_mut(), 0);
        }
    }
}

/// A descriptor that is readable from the first SIGTERM or SIGINT on.
///
/// A signalfd would require blocking the signals, which the container would inherit.
pub fn catch_termination() -> io::Result<OwnedFd> {
    static WRITER: AtomicI32 = AtomicI32::new(-1);
    extern "C" fn handle(_: libc::c_int) {
        // SAFETY: shutdown is async-signal-safe, and the socket is open while it is in `WRITER`.
        unsafe { libc::shutdown(WRITER.load(Ordering::Relaxed), libc::SHUT_WR) };
    }
    let (reader, writer) = UnixStream::pair()?;
    let previous = WRITER.swap(writer.into_raw_fd(), Ordering::Relaxed);
    // SAFETY: only `WRITER` has held this socket.
    drop((previous >= 0).then(|| unsafe { OwnedFd::from_raw_fd(previous) }));
    for signal in [libc::SIGTERM, libc::SIGINT] {
        // SAFETY: the handler is async-signal-safe.
        unsafe { libc::signal(signal, handle as extern "C" fn(libc::c_int) as libc::sighandler_t) };
    }
    Ok(reader.into())
}

/// Lets SIGTERM and SIGINT end the process again.
pub fn release_termination() {
    for signal in [libc::SIGTERM, libc::SIGINT] {
        // SAFETY: the call takes no pointer.
        unsafe { libc::signal(signal, libc::SIG_DFL) };
    }
}

/// Receives one descriptor. Source: unix(7), `SCM_RIGHTS`.
pub fn receive_descriptor(socket: &UnixStream) -> io::Result<OwnedFd> {
    let (mut data, mut space) = ([0; 256], [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))]);
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(socket, &mut [IoSliceMut::new(&mut data)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let Some(RecvAncillaryMessage::ScmRights(mut descriptors)) = control.drain().next() else {
        return Err(ErrorKind::InvalidData.into());
    };
    Ok(descriptors.next().ok_or(ErrorKind::InvalidData)?)
}

/// Opens a file for reading without blocking, and resolves symbolic links as if `root` were `/`.
pub fn open_in_root(root: &File, path: &CStr) -> io::Result<File> {
    let flags = OFlags::RDONLY | OFlags::CLOEXEC | OFlags::NONBLOCK | OFlags::NOCTTY;
    Ok(openat2(root, path, flags, Mode::empty(), ResolveFlags::IN_ROOT | ResolveFlags::NO_MAGICLINKS)?.into())
}
