//! Compose's `post_start` and `pre_stop` hooks.

use std::io::{self, Write};
use std::os::fd::BorrowedFd;
use std::time::Duration;

use proa_fleet_model::runtime::hooks::{self, Context};
use proa_fleet_model::service::container::Hook;

use crate::commands::{Container, Exit};
use crate::{Error, exec, files};

/// Runs the hooks of the Compose key `kind` in order, until one fails. The error has its number and the reason.
///
/// `timeout_ms` is for all of them. Their output goes to the journal; their commands may contain secrets and do not.
pub fn run(
    container: &Container,
    kind: &str,
    hooks: &[Hook],
    timeout_ms: u64,
    cancel: BorrowedFd,
) -> Result<(), String> {
    let mut left = Duration::from_millis(timeout_ms);
    for (number, hook) in (1..).zip(hooks) {
        eprintln!("running {kind} hook {number}");
        let reason = match execute(container, hook, &mut left, cancel) {
            Ok(Exit::Status(0)) => continue,
            Ok(exit) => exit.describe(timeout_ms),
            Err(error) => proa_base::cli::chain(&error),
        };
        return Err(format!("{kind} hook {number} failed: {reason}"));
    }
    Ok(())
}

fn execute(
    container: &Container,
    hook: &Hook,
    left: &mut Duration,
    cancel: BorrowedFd,
) -> Result<Exit, Error> {
    let [passwd, groups] = exec::read_accounts(container.init.pid)?;
    let context =
        Context { passwd: &passwd, groups: &groups, own_status: &files::read_trimmed("/proc/self/status")? };
    let process = hooks::process(&container.process, hook, &context)?;
    Ok(container.execute(&process, left, cancel, |bytes| drop(io::stderr().write_all(bytes)))?.0)
}
