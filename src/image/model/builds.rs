//! What a later command needs to know about a service's last build. Docker keeps this in a local tag.

use std::collections::BTreeSet;

use proa_fleet_model::images::Digest;
use proa_fleet_model::service::name::Name;
use serde::{Deserialize, Serialize};

use crate::Listed;

/// The circumstances in which an image was built for one service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct Note {
    /// Its position among the service's builds.
    pub number: u64,
    /// The service's `image`, or else its name.
    pub name: String,
    /// The digest of the input without the arguments of the command line.
    pub input: Digest,
    /// The names of those arguments.
    pub arguments: BTreeSet<String>,
    /// The word that separates the layer cache from that before the last `--no-cache`.
    pub cache_epoch: String,
}

/// The last build of a service whose image still exists. The deployer of another project may have noted the same name.
pub fn last<'a>(images: &'a [Listed], (stack, service): (&Name, &Name)) -> Option<(&'a Listed, &'a Note)> {
    let own = images.iter().filter(|it| it.image.projects.is_empty() || it.image.projects.contains(stack));
    own.filter_map(|it| Some((it, it.image.builds.get(service)?))).max_by_key(|it| it.1.number)
}
