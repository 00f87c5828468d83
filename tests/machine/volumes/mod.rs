//! Application data on machines with the image's podman, rsync and tar.

mod commands;
mod load;
mod power_cuts;
mod reboots;
mod released;
mod sequences;

/// The keys of a Compose service that runs the image `bb` and deploys quickly.
const BASE: &str = "image: bb, pull_policy: never, init: true, deploy: {update_config: {monitor: 1s}}";
