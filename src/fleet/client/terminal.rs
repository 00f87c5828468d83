//! The size and the raw mode of the local terminal.

use std::mem;
use std::os::fd::{AsFd, AsRawFd};

/// The rows and columns of a terminal that has a size.
pub fn size(terminal: impl AsFd) -> Option<[u16; 2]> {
    let mut size = libc::winsize { ws_row: 0, ws_col: 0, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the pointer is to a live winsize, which a failure leaves unchanged.
    unsafe { libc::ioctl(terminal.as_fd().as_raw_fd(), libc::TIOCGWINSZ, &raw mut size) };
    (size.ws_row > 0).then_some([size.ws_row, size.ws_col])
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
