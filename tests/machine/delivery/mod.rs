//! From source to production: builds, the cluster's own images, Compose's verbs, and alerts.

mod alerts;
mod benchmark;
mod builds;
mod client;
mod commands;
mod limits;
mod releases;
mod results;
mod verbs;

use crate::site::Site;

/// The size of the base image's second layer.
const BASE_BYTES: u64 = 8 << 20;

/// Uploads the image `base:1`, which then exists nowhere else, and checks the archive's way there.
fn load_base(site: &Site) {
    site.machines[0].ask(&format!(
        "set -e; mkdir /tmp/base; cd /tmp/base; head -c {BASE_BYTES} /dev/urandom >ballast
         printf 'FROM bb\\nCOPY ballast /\\n' >Dockerfile; docker build -qt base:1 .; docker save base:1 | gzip >/var/tmp/base.tgz
         docker rmi base:1"
    ));
    site.operator.expect("proactl cp $M1:/var/tmp/base.tgz .; fleetctl image load base.tgz", "Loaded base:1");
}
