//! Rotation of the cluster key.

use std::path::Path;

use proa_admin_model::keys::{Request, Step};
use proa_admin_model::status::{Report, reachable, unreachable};
use proa_admin_model::{context::Context, inventory::Machine, route::Route};
use proa_key::ClusterKey;
use proa_net::tls::{STALE_FOR, read_keys};

use crate::identity::{self, KeyFile};
use crate::{Cluster, Consent, Result, backup, observe, say};

pub(crate) const RESUME: &str = "run the same command again to resume";

/// Replaces the key on all reachable machines, and the caller's identity.
///
/// # Errors
/// The rotation would cost the quorum, or a machine fails meanwhile.
pub async fn rotate(cluster: &Cluster, path: &Path, consent: Consent) -> Result {
    let (file, reports) = (KeyFile::open(path)?, observe::all(cluster).await?);
    check(&reports)?;
    if reachable(&reports).all(|(_, status)| status.keys == [file.key.cluster()]) {
        say(format!(
            "The cluster already uses only the key in {}. To rotate it, name a file that does not exist.",
            path.display()
        ));
        return cluster.identity().filter(|_| consent != Consent::DryRun).map_or(Ok(()), identity::finish);
    }
    let name = file.key.cluster();
    if reachable(&reports).any(|(_, it)| it.retired_keys.contains(&name) && !it.keys.contains(&name)) {
        return Err(format!(
            "{} contains a retired key, whose identities would work again; name a file that does not exist",
            path.display()
        )
        .into());
    }
    let machines = observe::alive(&reports);
    let mut plan = vec![
        file.plan(),
        format!("Replace the key on {} machines. All existing identities stop working.", machines.len()),
    ];
    plan.extend(
        cluster
            .identity()
            .map(|it| format!("Reissue your identity in {}, and keep the old one next to it.", it.display())),
    );
    plan.extend(unreachable(&reports).map(|it| {
        format!("{} is unreachable and will be locked out. When it is back, run: proactl key readmit --key-file {} {}", it.name, path.display(), it.address)
    }));
    if consent.approves(&cluster.context, &plan)? {
        file.save()?;
        run(cluster, &machines, &file.key).await.map_err(|error| error.hint(RESUME))?;
        say(format!("Keep {} safe: new machines, new identities and restores need it.", path.display()));
    }
    Ok(())
}

pub(crate) fn check(reports: &[Report]) -> Result {
    if reachable(reports).any(|(_, status)| status.keys.is_empty()) {
        return Err("the cluster has no key; run proactl auth enable".into());
    }
    if let Some(machine) = unreachable(reports).find(|machine| !machine.has_api()) {
        return Err(
            format!("{} runs a release without the machine API; update it first", machine.name).into()
        );
    }
    let members = reachable(reports).filter(|(_, status)| status.store.member.is_some()).count();
    if !reachable(reports).any(|(_, it)| it.store.has_quorum && members > it.store.members.len() / 2) {
        return Err("a majority of the store's members must be reachable; see proactl doctor".into());
    }
    Ok(())
}

pub(crate) async fn run(cluster: &Cluster, machines: &[Machine], key: &ClusterKey) -> Result {
    step(cluster, machines, Step::Trust, key).await?;
    say("1/3: all machines trust the new key");
    cluster.identity().map_or(Ok(()), |path| identity::switch(path, key))?;
    tokio::time::sleep(STALE_FOR).await;
    step(cluster, machines, Step::Switch, key).await?;
    say("2/3: all machines use the new key");
    step(cluster, machines, Step::Finish, key).await?;
    say("3/3: all machines refuse the old key");
    cluster.identity().map_or(Ok(()), identity::finish)?;
    if let Err(error) = backup::create(cluster).await {
        eprintln!("warning: there is no backup with the new key yet: {error}");
    }
    Ok(())
}

async fn step(cluster: &Cluster, machines: &[Machine], step: Step, key: &ClusterKey) -> Result {
    let request = Request { step, key: Some(key.reveal()) };
    let results =
        observe::gather(machines.iter().map(|it| cluster.on(it).call(Route::Key, "", &request)).collect());
    results.await.into_iter().collect::<Result>()?;
    // The daemons reload the key file at this interval.
    tokio::time::sleep(2 * STALE_FOR).await;
    Ok(())
}

/// Gives the current key to a machine that missed a rotation.
///
/// # Errors
/// The key is not the cluster's, or the machine does not accept the old identity.
pub async fn readmit(
    cluster: &Cluster,
    endpoint: String,
    path: &Path,
    old: Option<&Path>,
    consent: Consent,
) -> Result {
    let key = read_keys(path)?.own;
    if cluster.any().status().await?.keys.first() != Some(&key.cluster()) {
        return Err(format!("{} does not contain the cluster's current key", path.display()).into());
    }
    let old =
        old.map(Path::to_owned).or(cluster.identity().map(identity::previous)).filter(|old| old.exists());
    let old = old.ok_or("the identity from before the rotation is missing; pass --old-identity FILE")?;
    let context = Context {
        endpoints: vec![endpoint.clone()],
        identity: Some(old.display().to_string()),
        ..Context::default()
    };
    let machine = Cluster::connect(context).await?;
    let plan = format!(
        "Send the current key to machine {:.8} at {endpoint}. Anyone with the old key could pose as that machine.",
        machine.first_id().map_or("", String::as_str)
    );
    if consent.approves(&cluster.context, &[plan])? {
        machine
            .any()
            .call::<()>(Route::Key, "", &Request { step: Step::Finish, key: Some(key.reveal()) })
            .await?;
        say("The machine has the current key and rejoins the cluster.");
    }
    Ok(())
}
