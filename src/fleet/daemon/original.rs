//! Units in the registry of the original fleet, which nothing here runs.
//!
//! `fleetctl --driver=etcd` writes them into the store's v2 keys past every fleetd, and says that
//! all is well; a store that was taken over from CoreOS may have some, too.

use std::{collections::BTreeSet, time::Duration};

use http::Method;
use proa_fleet_registry::config::Config;
use proa_transport::web::ask::{Place, ask};
use serde::Deserialize;
use tokio::time::sleep;

/// The v2 directory in which the original fleet keeps its registry.
pub const ORIGINAL_PREFIX: &str = "/_coreos.com/";

/// A unit each, below `job` by its name. Source: the original's `registry/job.go`.
const JOBS: &str = "/v2/keys/_coreos.com/fleet/job";

/// Between two looks: soon enough for a person who wonders where a unit is.
const PAUSE: Duration = Duration::from_secs(10);

/// Units that are named in a line; the others are counted.
const MAX_NAMED: usize = 8;

/// A node of the v2 keys, as far as it matters here.
#[derive(Deserialize)]
struct Node {
    #[serde(default)]
    key: String,
    #[serde(default)]
    nodes: Vec<Node>,
}

/// An answer with a node.
#[derive(Deserialize)]
struct Answer {
    node: Node,
}

/// The units in an answer of the store.
fn units(body: &[u8]) -> BTreeSet<String> {
    let nodes = serde_json::from_slice::<Answer>(body).map(|answer| answer.node.nodes).unwrap_or_default();
    nodes.iter().filter_map(|node| node.key.rsplit('/').next()).map(str::to_owned).collect()
}

/// What is said of units that were not there before.
fn remark(new: &[&str]) -> String {
    let named = new[..new.len().min(MAX_NAMED)].join(", ");
    let others = match new.len().saturating_sub(MAX_NAMED) {
        0 => String::new(),
        count => format!(" and {count} others"),
    };
    format!(
        "a CoreOS fleet registry in the store contains {named}{others}, which Proa does not run; \
         submit the unit files with fleetctl, without --driver=etcd"
    )
}

/// Looks for such units and says so once for each, until the task is dropped.
pub async fn tell(config: &Config) {
    let places = Place::of_members(&config.etcd_servers, config.etcd_tls.as_ref()).unwrap_or_default();
    let mut told = BTreeSet::new();
    loop {
        for place in &places {
            let Ok(answer) = ask(place, Method::GET, JOBS, "", String::new()).await else { continue };
            let found = units(&answer.body);
            let new: Vec<&str> = found.difference(&told).map(String::as_str).collect();
            if !new.is_empty() {
                tracing::warn!("{}", remark(&new));
            }
            told = found;
            break;
        }
        sleep(PAUSE).await;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_named() {
        let body = br#"{"action":"get","node":{"key":"/_coreos.com/fleet/job","dir":true,"nodes":[
            {"key":"/_coreos.com/fleet/job/b.service","dir":true},{"key":"/_coreos.com/fleet/job/a.service"}]}}"#;
        let found = units(body);
        let names: Vec<&str> = found.iter().map(String::as_str).collect();
        assert_eq!(names, ["a.service", "b.service"]);
        assert!(remark(&names).contains("contains a.service, b.service, which"), "{}", remark(&names));
        assert!(remark(&["a"; 10]).contains("a, a and 2 others, which"), "{}", remark(&["a"; 10]));
        assert_eq!(units(br#"{"errorCode":100,"message":"Key not found"}"#), BTreeSet::new());
    }
}
