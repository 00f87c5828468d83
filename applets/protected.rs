//! The parts of the store that apps and containers may not touch, as the modules that own them name them.

use std::collections::BTreeSet;

use proa_base::settings::{Program, read_file};
use proa_base::{cmdline, text};
use proa_etcd_server::{Protected, ServiceRecords};
use proa_fleet_model::service::network::Access;
use proa_fleet_model::service::records::{CatalogKey, ServiceRecord};
use proa_fleet_registry::config::{CONFIG_FILE, PROGRAM as FLEETD};
use proa_update_model::reboot::{lease, semaphore};
use proa_update_server::config::PROGRAM as OMAHAD;

/// Those of this machine, where fleetd and omahad may be configured to use other prefixes.
pub fn here() -> Protected {
    let read = |path| text::decode_any(&std::fs::read(path).unwrap_or_default());
    with(&read("/proc/cmdline"), &read(CONFIG_FILE), &|name| std::env::var(name).ok())
}

fn with(line: &str, fleet_file: &str, env: &dyn Fn(&str) -> Option<String>) -> Protected {
    let fixed = [
        proa_key::RESERVED_PREFIX,
        proa_key::OUT_PREFIX,
        proa_key::IDENTITIES_PREFIX,
        proa_key::OPEN_PREFIX,
        proa_fleet_model::registry::PREFIX,
        proa_fleet_daemon::ORIGINAL_PREFIX,
        proa_update_engine::store::FAILED_PREFIX,
        lease::PREFIX,
    ];
    let words = cmdline::parse(line);
    // Every source counts by itself: a mistake in another setting must not remove the protection.
    let configured = |program: &Program, name: &str, file: &str| {
        let setting = program.find(name).expect("the owner has this setting");
        let in_file = read_file(file).into_iter().filter(|(key, _)| key.replace('_', "-") == name);
        let mut all: Vec<String> = in_file.map(|(_, value)| value).collect();
        all.extend(cmdline::last(&words, &format!("{}.{name}", program.cmdline)).map(str::to_owned));
        all.extend(env(&format!("{}_{}", program.env, name.to_uppercase().replace('-', "_"))));
        all.push(setting.default.to_owned());
        all
    };
    let [fleet, omaha] =
        [configured(&FLEETD, "etcd-key-prefix", fleet_file), configured(&OMAHAD, "prefix", "")].map(
            |given| {
                let given = given.into_iter().filter(|prefix| !prefix.is_empty());
                given.map(|prefix| format!("{}/", prefix.trim_end_matches('/'))).collect::<Vec<_>>()
            },
        );
    let reservation_keys =
        fleet.iter().map(|prefix| format!("{prefix}{}", CatalogKey::StorePrefixes)).collect();
    let records: BTreeSet<String> = fleet.iter().map(|prefix| format!("{prefix}services/")).collect();
    let services = Some(ServiceRecords { prefixes: records.into_iter().collect(), quota: stack_quota });
    let prefixes = fixed.into_iter().map(str::to_owned).chain(fleet).chain(omaha).collect();
    Protected { prefixes, v2_prefixes: vec![semaphore::PREFIX.to_owned()], reservation_keys, services }
}

/// Only a service that has asked for the store gives its stack a quota. One that version 0.2 has deployed does not.
fn stack_quota(stored: &[u8]) -> Option<(String, Option<u64>)> {
    let ServiceRecord { stack, network, .. } = serde_json::from_slice(stored).ok()?;
    network.access?.contains(&Access::Store).then(|| (stack.to_string(), network.store_quota_bytes))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_prefix_that_is_configured_elsewhere_is_protected_there() {
        let env = |name: &str| (name == "OMAHA_PREFIX").then(|| "/e/".to_owned());
        let line = "fleet.etcd_key_prefix=/units omaha.prefix=/o/";
        let Protected { prefixes, .. } = with(line, "nonsense=1\netcd_key_prefix=\"/f/\"", &env);
        for want in ["/proa/", "/_coreos.com/", "/units/", "/o/", "/f/", "/e/"] {
            assert!(prefixes.iter().any(|prefix| prefix == want), "{want} is not in {prefixes:?}");
        }
    }
}
