//! Names for a shell that completes a command line.

use std::time::Duration;

use proa_base::text::printable;

use super::{APPLET, args, endpoint, remote::Remote};

/// Somebody waits at his keyboard for the whole answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// Units of the cluster, each with what is wanted of it; none if fleetd does not answer at once.
pub fn units_for_shell(words: &[String]) -> Vec<(String, String)> {
    let units = ask(words, async |remote| remote.units().await.unwrap_or_default());
    units
        .into_iter()
        .map(|unit| (printable(&unit.name).into(), printable(&unit.desired_state).into()))
        .collect()
}

/// Machines of the cluster, each with its address; none if fleetd does not answer at once.
pub fn machines_for_shell(words: &[String]) -> Vec<(String, String)> {
    let machines = ask(words, async |remote| remote.machines().await.unwrap_or_default());
    machines
        .into_iter()
        .map(|machine| (printable(&machine.id).into(), printable(&machine.primary_ip).into()))
        .collect()
}

/// Asks the fleetd that the command line so far or the environment names.
fn ask<T: Default>(words: &[String], question: impl AsyncFnOnce(&Remote) -> T) -> T {
    let answer = || {
        let words = words.strip_prefix(&[APPLET.name.to_owned()]).unwrap_or(words);
        // A command may need an argument to be understood.
        let words = [words, &["x".to_owned()]].concat();
        let parsed = args::parse(&words, &|name| std::env::var(name).ok()).ok()?;
        let (endpoint, _) = endpoint::choose(&parsed).ok()?;
        let remote = Remote::new(endpoint, Some(PATIENCE));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        runtime.block_on(async { tokio::time::timeout(PATIENCE, question(&remote)).await.ok() })
    };
    answer().unwrap_or_default()
}
