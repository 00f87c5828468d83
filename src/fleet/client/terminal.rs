//! The size and the modes of the local terminal.

use std::{io::stdin, os::fd::AsFd};

use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetwinsize, tcsetattr};

/// The rows and columns of a terminal that has a size.
pub fn size(terminal: impl AsFd) -> Option<[u16; 2]> {
    tcgetwinsize(terminal).ok().filter(|size| size.ws_row > 0).map(|size| [size.ws_row, size.ws_col])
}

/// A mode of standard input, which lasts until it is dropped. There is none unless that is a terminal.
pub struct Mode(Termios, OptionalActions);

impl Mode {
    /// Enters raw mode.
    pub fn raw() -> Option<Self> {
        Self::enter(Termios::make_raw, OptionalActions::Drain)
    }

    /// Turns the echo off, and discards what was typed ahead.
    pub fn silent() -> Option<Self> {
        Self::enter(|settings| settings.local_modes.remove(LocalModes::ECHO), OptionalActions::Flush)
    }

    fn enter(change: impl FnOnce(&mut Termios), when: OptionalActions) -> Option<Self> {
        let mut settings = tcgetattr(stdin()).ok()?;
        let saved = Self(settings.clone(), when);
        change(&mut settings);
        tcsetattr(stdin(), when, &settings).ok().map(|()| saved)
    }
}

impl Drop for Mode {
    fn drop(&mut self) {
        // The terminal may have hung up.
        let _ = tcsetattr(stdin(), self.1, &self.0);
    }
}
