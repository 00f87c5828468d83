//! Names for a shell that completes a command line.

use std::time::Duration;

use proa_net::tls::Pass;

use super::{APPLET, args, remote::Remote};

/// Somebody waits at his keyboard for the whole answer.
const PATIENCE: Duration = Duration::from_secs(1);

/// Units of the cluster, each with what is wanted of it; none if fleetd does not answer at once.
pub fn units_for_shell(words: &[String]) -> Vec<(String, String)> {
    let units = ask(words, async |remote| remote.units().await.unwrap_or_default());
    units.into_iter().map(|unit| (unit.name, unit.desired_state)).collect()
}

/// Machines of the cluster, each with its address; none if fleetd does not answer at once.
pub fn machines_for_shell(words: &[String]) -> Vec<(String, String)> {
    let machines = ask(words, async |remote| remote.machines().await.unwrap_or_default());
    machines.into_iter().map(|machine| (machine.id, machine.primary_ip)).collect()
}

/// Asks the fleetd that the command line so far or the environment names.
fn ask<T: Default>(words: &[String], question: impl AsyncFnOnce(&Remote) -> T) -> T {
    let answer = || {
        let words = words.strip_prefix(&[APPLET.name.to_owned()]).unwrap_or(words);
        // A command may need an argument to be understood.
        let words = [words, &["x".to_owned()]].concat();
        let parsed = args::parse(&words, &|name| std::env::var(name).ok()).ok()?;
        let pass = Pass::of_user(parsed.identity).ok()?;
        let endpoint = match parsed.endpoint {
            Some(endpoint) => Some(endpoint.parse().ok()?),
            None => None,
        };
        let remote = super::remote(endpoint, pass, Some(PATIENCE));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
        runtime.block_on(async { tokio::time::timeout(PATIENCE, question(&remote)).await.ok() })
    };
    answer().unwrap_or_default()
}
