//! Calls of `systemctl`.

use std::io;
use std::process::Command;

use crate::command::{self, QUERY_TIMEOUT, WORK_TIMEOUT};

/// Runs a command that may wait for a job. The unit's own timeouts apply.
///
/// # Errors
/// systemctl's message.
pub fn systemctl(arguments: &[&str]) -> io::Result<()> {
    command::output(Command::new("systemctl").args(arguments), WORK_TIMEOUT).map(drop)
}

/// The `NAME=VALUE` lines of comma-separated properties, with an empty line between units.
///
/// # Errors
/// systemctl's message.
pub fn show(properties: &str, units: &[impl AsRef<str>]) -> io::Result<String> {
    let mut command = Command::new("systemctl");
    command.args(["show", "--property", properties, "--"]).args(units.iter().map(AsRef::as_ref));
    Ok(String::from_utf8_lossy(&command::output(&mut command, QUERY_TIMEOUT)?).into_owned())
}

/// The value of `NAME=` in lines such as those of `systemctl show`.
pub fn property<'a>(text: &'a str, name: &str) -> &'a str {
    text.lines()
        .find_map(|line| line.strip_prefix(name)?.strip_prefix('='))
        .unwrap_or_default()
        .trim_matches('"')
}
