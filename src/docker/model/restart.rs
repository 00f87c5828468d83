//! Docker's restart policies. podman restarts a container at once, and never after a boot.
//!
//! Containers are given as the output of `podman inspect`.

use serde_json::Value;
use std::time::Duration;

const FIRST_DELAY: Duration = Duration::from_millis(100);
const MAX_DELAY: Duration = Duration::from_secs(60);
/// A run of this length resets the delay.
const STABLE: Duration = Duration::from_secs(10);

/// The delay before a restart, after the `previous` one (zero at first) and a run of `uptime`.
pub fn delay(previous: Duration, uptime: Duration) -> Duration {
    if uptime >= STABLE { FIRST_DELAY } else { previous.saturating_mul(2).clamp(FIRST_DELAY, MAX_DELAY) }
}

fn policy(container: &Value) -> &str {
    container["HostConfig"]["RestartPolicy"]["Name"].as_str().unwrap_or_default()
}

/// Whether the container has exited and its policy restarts it.
pub fn is_due(container: &Value) -> bool {
    let state = &container["State"];
    let limit = container["HostConfig"]["RestartPolicy"]["MaximumRetryCount"].as_u64().unwrap_or(0);
    let has_retries = limit == 0 || container["RestartCount"].as_u64().unwrap_or(0) < limit;
    let applies = match policy(container) {
        "always" | "unless-stopped" => true,
        "on-failure" => state["ExitCode"] != 0 && has_retries,
        _ => false,
    };
    applies && state["Status"] == "stopped" && state["StoppedByUser"] != true
}

/// Whether a container that no unit owns starts at boot. `is_wanted` is false after `docker stop`.
pub fn starts_at_boot(container: &Value, is_wanted: bool) -> bool {
    let has_run = container["State"]["StartedAt"].as_str().is_some_and(|time| !time.starts_with("0001-"));
    has_run && (policy(container) == "always" || (policy(container) == "unless-stopped" && is_wanted))
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn the_delay_doubles_until_a_run_is_stable() {
        let ms = Duration::from_millis;
        for (previous, uptime, want) in
            [(0, 0, 100), (100, 9999, 200), (51_200, 0, 60_000), (800, 10_000, 100)]
        {
            assert_eq!(delay(ms(previous), ms(uptime)), ms(want));
        }
    }

    #[test]
    fn policies_are_dockers() {
        #[rustfmt::skip]
        let cases = [
            // policy, exit code, restarts, stopped by the user: restarts now, starts at boot
            ("no",             1, 0, false, (false, false)),
            ("always",         0, 9, false, (true,  true)),
            ("always",         0, 0, true,  (false, true)),
            ("unless-stopped", 0, 0, false, (true,  true)),
            ("unless-stopped", 0, 0, true,  (false, false)),
            ("on-failure",     1, 1, false, (true,  false)),
            ("on-failure",     1, 2, false, (false, false)),
            ("on-failure",     0, 0, false, (false, false)),
        ];
        for (policy, code, restarts, stopped, want) in cases {
            let container = json!({
                "HostConfig": { "RestartPolicy": { "Name": policy, "MaximumRetryCount": 2 } },
                "State": { "Status": "stopped", "ExitCode": code, "StoppedByUser": stopped, "StartedAt": "2025-" },
                "RestartCount": restarts,
            });
            assert_eq!((is_due(&container), starts_at_boot(&container, !stopped)), want, "{container}");
        }
    }
}
