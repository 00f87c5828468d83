//! System calls that the standard library lacks.

use std::ffi::CStr;
use std::fs::File;
use std::io::{self, IoSlice, IoSliceMut};
use std::mem::{self, MaybeUninit};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::{net::UnixStream, process::CommandExt};
use std::{process::Command, ptr, thread};

use rustix::fs::CWD;
use rustix::mount::{
    MountPropagationFlags, MoveMountFlags, OpenTreeFlags, mount_change, move_mount, open_tree,
};
use rustix::net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg};
use rustix::net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// Turns the result -1 into the error.
pub fn check<T: From<i8> + PartialEq>(result: T) -> io::Result<T> {
    if result == T::from(-1) { Err(io::Error::last_os_error()) } else { Ok(result) }
}

/// Signals a process, or a process group if `pid` is negative. It may have exited.
pub fn kill(pid: i32, signal: i32) {
    // SAFETY: no pointers.
    unsafe { libc::kill(pid, signal) };
}

/// Makes the command receive SIGTERM when the calling thread exits.
pub fn end_with_parent(command: &mut Command) -> &mut Command {
    // SAFETY: the closure makes one system call and does not allocate.
    unsafe { command.pre_exec(|| check(libc::prctl(libc::PR_SET_PDEATHSIG, libc::SIGTERM)).map(drop)) }
}

/// Waits until a descriptor is readable or closed, and returns the events of each. -1 waits forever.
pub fn poll<const N: usize>(descriptors: [RawFd; N], timeout_ms: i32) -> [i16; N] {
    let mut all = descriptors.map(|fd| libc::pollfd { fd, events: libc::POLLIN, revents: 0 });
    // SAFETY: N entries. A failure leaves all events 0, like a timeout.
    unsafe { libc::poll(all.as_mut_ptr(), N as libc::nfds_t, timeout_ms) };
    all.map(|one| one.revents)
}

/// The process at the other end; 0 if it is outside this PID namespace.
pub fn peer_pid(stream: &UnixStream) -> io::Result<u32> {
    let mut peer = libc::ucred { pid: 0, uid: 0, gid: 0 };
    let mut size = libc::socklen_t::try_from(mem::size_of_val(&peer)).expect("a dozen bytes");
    let (level, option) = (libc::SOL_SOCKET, libc::SO_PEERCRED);
    // SAFETY: SO_PEERCRED writes one ucred, for which there is room.
    check(unsafe {
        libc::getsockopt(stream.as_raw_fd(), level, option, (&raw mut peer).cast(), &raw mut size)
    })?;
    Ok(peer.pid.cast_unsigned())
}

/// Sends standard input, output and error.
pub fn send_stdio(stream: &UnixStream, descriptors: [RawFd; 3]) -> io::Result<()> {
    // SAFETY: the caller keeps them open during the call.
    let descriptors = descriptors.map(|descriptor| unsafe { BorrowedFd::borrow_raw(descriptor) });
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = SendAncillaryBuffer::new(&mut space);
    control.push(SendAncillaryMessage::ScmRights(&descriptors));
    Ok(sendmsg(stream, &[IoSlice::new(&[0])], &mut control, SendFlags::empty()).map(drop)?)
}

/// Receives the descriptors of [`send_stdio`].
pub fn receive_stdio(stream: &UnixStream) -> io::Result<[OwnedFd; 3]> {
    let mut space = [MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(3))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    recvmsg(stream, &mut [IoSliceMut::new(&mut [0])], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let received: Vec<OwnedFd> = match control.drain().next() {
        Some(RecvAncillaryMessage::ScmRights(descriptors)) => descriptors.collect(),
        _ => Vec::new(),
    };
    received.try_into().map_err(|_| io::Error::other("expected three file descriptors"))
}

/// Runs `work` in a thread that may change its root directory and mount namespace.
pub fn with_own_root<T: Send>(work: impl FnOnce() -> io::Result<T> + Send) -> io::Result<T> {
    // SAFETY: no pointers.
    let unshared = || check(unsafe { libc::unshare(libc::CLONE_FS) }).and_then(|_| work());
    thread::scope(|scope| scope.spawn(unshared).join().expect("the thread does not panic"))
}

/// Enters a new mount namespace, and mounts the file tree that process `pid` sees at `target`.
pub fn mount_root_of(pid: u32, target: &CStr) -> io::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
    let tree = with_own_root(|| {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Mount))?;
        let flags =
            OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC | OpenTreeFlags::AT_RECURSIVE;
        Ok(open_tree(CWD, "/", flags)?)
    })?;
    // SAFETY: no pointers.
    check(unsafe { libc::unshare(libc::CLONE_NEWNS) })?;
    mount_change("/", MountPropagationFlags::REC | MountPropagationFlags::DOWNSTREAM)?;
    Ok(move_mount(tree, "", CWD, target, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?)
}

/// The local time zone's current offset, in seconds east of UTC.
pub fn utc_offset_s() -> i64 {
    // SAFETY: all zeros is a valid tm, and both pointers are to local variables.
    unsafe {
        let (now, mut local) = (libc::time(ptr::null_mut()), mem::zeroed::<libc::tm>());
        libc::localtime_r(&raw const now, &raw mut local);
        local.tm_gmtoff
    }
}
