//! Finds the writes that an OS update would discard.
//!
//! A service that 0.2.0 has deployed can write to a relative file mount, which exists only in its machine's memory.

use proa_base::cluster_version::ClusterVersion;
use proa_fleet_model::service::unsafe_defaults::UnsafeDefault;
use proa_machine_api::status::{Report, reachable};
use proa_machine_api::{About, Result, inventory::Machine, view::View};
use proa_machine_client::{Cluster, observe};

use super::shell::run_without_input;

/// Prints the replicas that have a mounted copy which is newer than their container.
const SCRIPT: &str = r#"for id in /run/fleet-container/*/id; do
    [ -e "$id" ] && find "${id%/id}"/mount-* -type f -newer "$id" 2>/dev/null | grep -q . && basename "${id%/id}"
done; exit 0"#;

/// Fails if a replica has changed such a file since it started.
pub async fn check(cluster: &Cluster, view: &View, reports: &[Report]) -> Result {
    // A machine of 0.2.0 does not list these services.
    let has_copies = view.services.iter().any(|it| it.unsafe_defaults.contains(&UnsafeDefault::WritableCopy));
    let is_affected = |machine: &&Machine| has_copies || machine.proven_version <= ClusterVersion::OLDEST;
    let search = async |machine: &Machine| {
        let mut replicas = Vec::new();
        let command = ["sh", "-c", SCRIPT].map(str::to_owned).to_vec();
        run_without_input(cluster.on(machine), command, |line| replicas.push(line.to_owned()))
            .await
            .about(&machine.name)?;
        Result::Ok(replicas)
    };
    let machines = reachable(reports).map(|(machine, _)| machine).filter(is_affected);
    let found = observe::gather(machines.map(search).collect())
        .await
        .into_iter()
        .collect::<Result<Vec<_>>>()?
        .concat();
    if found.is_empty() {
        return Ok(());
    }
    Err(format!(
        "the reboot would discard what these replicas have written to a mounted file: {}; save it with fleetctl cp \
         SERVICE:PATH FILE and fleetctl up, mount a directory instead, or pass --discard-file-changes",
        found.join(", ")
    )
    .into())
}
