//! Pseudoterminals and their window sizes.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;

use crate::syscall::owned;

/// Opens a pseudoterminal, and returns its master and its slave.
///
/// # Errors
/// If the system has none left.
pub fn open() -> io::Result<(File, OwnedFd)> {
    let master = File::options().read(true).write(true).custom_flags(libc::O_NOCTTY).open("/dev/ptmx")?;
    let flags = libc::O_RDWR | libc::O_NOCTTY | libc::O_CLOEXEC;
    // SAFETY: neither call takes a pointer. The second returns a new descriptor, and fails if the first did.
    let slave = unsafe {
        libc::unlockpt(master.as_raw_fd());
        owned(libc::ioctl(master.as_raw_fd(), libc::TIOCGPTPEER, flags).into())?
    };
    Ok((master, slave))
}

/// Sets the rows and columns of a terminal. It has no effect on other files.
pub fn resize(terminal: impl AsFd, [ws_row, ws_col]: [u16; 2]) {
    let size = libc::winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the pointer is to a live winsize.
    unsafe { libc::ioctl(terminal.as_fd().as_raw_fd(), libc::TIOCSWINSZ, &raw const size) };
}

/// Turns off a terminal's echo and line editing.
pub fn make_raw(terminal: impl AsFd) {
    let descriptor = terminal.as_fd().as_raw_fd();
    // SAFETY: all zeros is a valid termios, and the pointers are to a live one.
    unsafe {
        let mut settings = std::mem::zeroed();
        libc::tcgetattr(descriptor, &raw mut settings);
        libc::cfmakeraw(&raw mut settings);
        libc::tcsetattr(descriptor, libc::TCSANOW, &raw const settings);
    }
}
