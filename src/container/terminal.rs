//! Pseudoterminals, window sizes and raw mode.

use std::fs::File;
use std::os::fd::{AsFd, AsRawFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::{io, mem};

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

/// The rows and columns of a terminal that has a size.
pub fn size(terminal: impl AsFd) -> Option<[u16; 2]> {
    let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the pointer is to a live winsize, which a failure leaves unchanged.
    unsafe { libc::ioctl(terminal.as_fd().as_raw_fd(), libc::TIOCGWINSZ, &raw mut size) };
    (size.ws_row > 0).then_some([size.ws_row, size.ws_col])
}

/// Sets the rows and columns of a terminal. It has no effect on other files.
pub fn resize(terminal: impl AsFd, [ws_row, ws_col]: [u16; 2]) {
    let size = libc::winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the pointer is to a live winsize.
    unsafe { libc::ioctl(terminal.as_fd().as_raw_fd(), libc::TIOCSWINSZ, &raw const size) };
}

/// Keeps standard input in raw mode until it is dropped.
pub struct RawMode(libc::termios);

impl RawMode {
    /// Enters raw mode, if standard input is a terminal.
    pub fn enter() -> Option<Self> {
        // SAFETY: all zeros is a valid termios, and the pointers are to live ones.
        unsafe {
            let mut settings = mem::zeroed();
            if libc::tcgetattr(libc::STDIN_FILENO, &raw mut settings) != 0 {
                return None;
            }
            let saved = Self(settings);
            libc::cfmakeraw(&raw mut settings);
            libc::tcsetattr(libc::STDIN_FILENO, libc::TCSADRAIN, &raw const settings);
            Some(saved)
        }
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        // SAFETY: the pointer is to a live termios.
        unsafe { libc::tcsetattr(libc::STDIN_FILENO, libc::TCSADRAIN, &raw const self.0) };
    }
}
