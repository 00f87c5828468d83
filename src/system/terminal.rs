//! Pseudoterminals and their window sizes.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};

use rustix::pty::{OpenptFlags, ioctl_tiocgptpeer, openpt, unlockpt};
use rustix::termios::{OptionalActions, Winsize, tcgetattr, tcsetattr, tcsetwinsize};

/// Opens a pseudoterminal, and returns its master and its slave.
///
/// # Errors
/// If the system has none left.
pub fn open() -> io::Result<(File, OwnedFd)> {
    let flags = OpenptFlags::RDWR | OpenptFlags::NOCTTY | OpenptFlags::CLOEXEC;
    let master = openpt(flags)?;
    let slave = unlockpt(&master).and_then(|()| ioctl_tiocgptpeer(&master, flags))?;
    Ok((master.into(), slave))
}

/// Sets the rows and columns of a terminal. It has no effect on other files.
pub fn resize(terminal: impl AsFd, [ws_row, ws_col]: [u16; 2]) {
    let _ = tcsetwinsize(terminal, Winsize { ws_row, ws_col, ws_xpixel: 0, ws_ypixel: 0 });
}

/// Turns off a terminal's echo and line editing.
pub fn make_raw(terminal: impl AsFd) {
    if let Ok(mut settings) = tcgetattr(&terminal) {
        settings.make_raw();
        let _ = tcsetattr(terminal, OptionalActions::Now, &settings);
    }
}
