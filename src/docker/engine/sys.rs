//! System calls that the standard library lacks.

use std::{
    ffi::CStr,
    fs::File,
    io, mem,
    os::{
        fd::{AsRawFd, FromRawFd, OwnedFd, RawFd},
        unix::{net::UnixStream, process::CommandExt},
    },
    process::Command,
    ptr, thread,
};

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

/// An SCM_RIGHTS message with three descriptors. Source: cmsg(3).
#[repr(C)]
struct Rights {
    header: libc::cmsghdr,
    descriptors: [RawFd; 3],
}

const RIGHTS_BYTES: usize = size_of::<libc::cmsghdr>() + size_of::<[RawFd; 3]>();

/// Calls sendmsg or recvmsg with one byte of data, and returns the descriptors in the message afterwards.
fn transfer(descriptors: [RawFd; 3], call: impl Fn(&mut libc::msghdr) -> isize) -> io::Result<[RawFd; 3]> {
    let header =
        libc::cmsghdr { cmsg_len: RIGHTS_BYTES, cmsg_level: libc::SOL_SOCKET, cmsg_type: libc::SCM_RIGHTS };
    let (mut rights, mut byte) = (Rights { header, descriptors }, 0u8);
    let mut data = libc::iovec { iov_base: (&raw mut byte).cast(), iov_len: 1 };
    // SAFETY: all zeros is a valid msghdr.
    let mut message: libc::msghdr = unsafe { mem::zeroed() };
    (message.msg_iov, message.msg_iovlen) = (&raw mut data, 1);
    (message.msg_control, message.msg_controllen) = ((&raw mut rights).cast(), RIGHTS_BYTES);
    check(call(&mut message))?;
    Ok(if rights.header.cmsg_type == libc::SCM_RIGHTS { rights.descriptors } else { [-1; 3] })
}

/// Sends standard input, output and error.
pub fn send_stdio(stream: &UnixStream, descriptors: [RawFd; 3]) -> io::Result<()> {
    // SAFETY: the message points to buffers that outlive the call.
    transfer(descriptors, |message| unsafe { libc::sendmsg(stream.as_raw_fd(), message, 0) }).map(drop)
}

/// Receives the descriptors of [`send_stdio`].
pub fn receive_stdio(stream: &UnixStream) -> io::Result<[OwnedFd; 3]> {
    // SAFETY: the message points to buffers that outlive the call.
    let received = transfer([-1; 3], |message| unsafe {
        libc::recvmsg(stream.as_raw_fd(), message, libc::MSG_CMSG_CLOEXEC)
    })?;
    // SAFETY: the kernel has just created each descriptor that is not -1.
    match received.map(|fd| (fd >= 0).then(|| unsafe { OwnedFd::from_raw_fd(fd) })) {
        [Some(input), Some(output), Some(error)] => Ok([input, output, error]),
        _ => Err(io::Error::other("expected three file descriptors")),
    }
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
    let (root, here) = (c"/".as_ptr(), libc::AT_FDCWD);
    // SAFETY: an open descriptor and a C string.
    let tree = with_own_root(|| unsafe {
        check(libc::setns(namespace.as_raw_fd(), libc::CLONE_NEWNS))?;
        let flags = libc::OPEN_TREE_CLONE | libc::OPEN_TREE_CLOEXEC | libc::AT_RECURSIVE.cast_unsigned();
        check(libc::syscall(libc::SYS_open_tree, here, c"/".as_ptr(), flags))
    })?;
    // SAFETY: an open descriptor, C strings, and null for the arguments that mount ignores here.
    unsafe {
        check(libc::unshare(libc::CLONE_NEWNS))?;
        check(libc::mount(ptr::null(), root, ptr::null(), libc::MS_REC | libc::MS_SLAVE, ptr::null()))?;
        let flags = libc::MOVE_MOUNT_F_EMPTY_PATH;
        check(libc::syscall(libc::SYS_move_mount, tree, c"".as_ptr(), here, target.as_ptr(), flags)).map(drop)
    }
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
