//! Scheduled backups, with the image's restic, from an operator's computer.

mod benchmark;
mod databases;
mod drills;
mod dumps;
mod faults;
mod limits;
pub mod servers;
mod services;
mod targets;
mod trust;

use crate::site::Site;

/// The keys of a Compose service that runs the image `bb` and deploys quickly.
pub const BASE: &str = "image: bb, pull_policy: never, init: true, deploy: {update_config: {monitor: 1s}}";

impl Site {
    /// The time of the newest backup of a name, in the form that `--time` takes.
    fn newest(&self, name: &str) -> String {
        self.operator.run(&format!("proactl backup history {name} | tail -n 1 | grep -o '[-0-9]* ..:..:..'"))
    }
}

/// The number in a variable of the environment.
pub fn setting(name: &str, default: usize) -> usize {
    std::env::var(name).map_or(default, |text| text.parse().unwrap())
}
