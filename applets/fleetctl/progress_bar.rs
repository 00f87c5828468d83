//! A progress bar on standard error, for commands about several units on a terminal.

use std::io::{IsTerminal, stderr};

const CELLS: usize = 30;

/// It is erased when dropped.
pub struct ProgressBar {
    label: &'static str,
    total: usize,
    is_enabled: bool,
    is_visible: bool,
}

impl ProgressBar {
    pub fn new(label: &'static str, total: usize) -> Self {
        let is_capable = stderr().is_terminal() && std::env::var_os("TERM").is_none_or(|name| name != "dumb");
        Self { label, total, is_enabled: total > 1 && is_capable, is_visible: false }
    }

    pub fn show(&mut self, done: usize) {
        if self.is_enabled {
            let line = format!(
                "\r{} [{:CELLS$}] {done}/{}",
                self.label,
                "=".repeat(done * CELLS / self.total),
                self.total
            );
            eprint!("{line}");
            self.is_visible = true;
        }
    }

    /// Makes room for other output.
    pub fn erase(&mut self) {
        if std::mem::take(&mut self.is_visible) {
            eprint!("\r\x1b[K");
        }
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        self.erase();
    }
}
