//! Rotation of the cluster key.

use std::path::Path;

use proa_admin_model::identities::Keep;
use proa_admin_model::keys::{Request, Step};
use proa_admin_model::{rotation, routes};
use proa_backup_client::snapshots;
use proa_key::ClusterKey;
use proa_machine_api::status::{reachable, unreachable};
use proa_machine_api::{Code, Result, context::Context, inventory::Machine};
use proa_machine_client::{Cluster, Consent, observe, say};
use proa_transport::tls::{CREDENTIAL_PATH, STALE_FOR, read_keys};

use crate::identity::{self, KeyFile};

pub(crate) const RESUME: &str = "run the same command again to resume";

/// Replaces the key on all reachable machines, and the caller's identity.
///
/// # Errors
/// The rotation would cost the quorum, or a machine fails meanwhile.
pub async fn rotate(cluster: &Cluster, path: &Path, consent: Consent) -> Result {
    let Some(rotation) = Rotation::plan(cluster, path, "All existing identities stop working.").await? else {
        say(format!(
            "The cluster already uses only the key in {}. To rotate it, name a file that does not exist.",
            path.display()
        ));
        return cluster.identity().filter(|_| consent != Consent::DryRun).map_or(Ok(()), identity::finish);
    };
    if consent.approves(&cluster.context, &rotation.plan)? {
        rotation.file.save()?;
        rotation.run(cluster).await?;
        // An interrupted `proactl identity offboard` may have kept some for this key.
        let keep = Keep { key: rotation.file.key.reveal(), certificates: Default::default() };
        match cluster.any().call(routes::KEEP, "", &keep).await {
            Err(error) if error.code != Code::UnknownRoute => {
                return Err(error.hint("check proactl identity list for old identities"));
            }
            Ok(()) | Err(_) => {}
        }
    }
    Ok(())
}

/// A rotation that can begin or continue.
pub(crate) struct Rotation<'a> {
    pub file: KeyFile<'a>,
    pub plan: Vec<String>,
    /// The names of the machines that miss it.
    pub absent: Vec<String>,
    machines: Vec<Machine>,
}

impl<'a> Rotation<'a> {
    /// `None` if the cluster has only the key in `path`. `effect` is the plan's sentence about identities.
    pub async fn plan(cluster: &Cluster, path: &'a Path, effect: &str) -> Result<Option<Self>> {
        if cluster.identity().is_some_and(|it| it == CREDENTIAL_PATH) {
            return Err(format!(
                "a rotation replaces your identity, and cannot write {CREDENTIAL_PATH}; use a context"
            )
            .into());
        }
        let (file, reports) = (KeyFile::open(path)?, observe::all(cluster).await?);
        rotation::check(&reports)?;
        if reachable(&reports).all(|(_, status)| status.keys == [file.key.cluster()]) {
            return Ok(None);
        }
        if rotation::is_retired(&reports, &file.key.cluster()) {
            return Err(format!(
                "{} contains a retired key, whose identities would work again; name a file that does not exist",
                path.display()
            )
            .into());
        }
        let machines = observe::alive(&reports);
        let mut plan = vec![file.plan(), format!("Replace the key on {} machines. {effect}", machines.len())];
        plan.extend(cluster.identity().map(|it| {
            format!("Reissue your identity in {}, and keep the old one next to it.", it.display())
        }));
        plan.extend(proa_backup_client::commands::plan_new_key(cluster).await?);
        plan.extend(unreachable(&reports).map(|it| plan_lockout(it, path)));
        if unreachable(&reports).next().is_some()
            && reachable(&reports).any(|(_, it)| it.encryption.is_encrypted)
        {
            plan.push("Keep the old key file until then: the encrypted disk of such a machine does not accept the new key.".into());
        }
        Ok(Some(Self {
            file,
            plan,
            absent: unreachable(&reports).map(|it| it.name.clone()).collect(),
            machines,
        }))
    }

    pub async fn run(&self, cluster: &Cluster) -> Result {
        run(cluster, &self.machines, &self.file.key).await.map_err(|error| error.hint(RESUME))?;
        say(format!("Keep {} safe: new machines and restores need it.", self.file.path.display()));
        Ok(())
    }
}

/// The line of a plan about a machine that misses the rotation to the key in `path`.
pub(crate) fn plan_lockout(machine: &Machine, path: &Path) -> String {
    format!(
        "{} is unreachable and will be locked out. When it is back, run: proactl key readmit --key-file {} {}",
        machine.name,
        path.display(),
        machine.address
    )
}

pub(crate) async fn run(cluster: &Cluster, machines: &[Machine], key: &ClusterKey) -> Result {
    let mut taken = Vec::new();
    loop {
        let statuses = observe::gather(machines.iter().map(|it| cluster.on(it).status()).collect()).await;
        let keys: Vec<_> = statuses.into_iter().map(|it| Ok(it?.keys)).collect::<Result<_>>()?;
        let Some(next) = rotation::next(&keys, &key.cluster()) else { break };
        if taken.contains(&next) {
            return Err("another rotation is in progress".into());
        }
        if next != Step::Trust && !taken.contains(&Step::Switch) {
            // An interrupted run may have taken its last step just now.
            tokio::time::sleep(STALE_FOR).await;
            cluster.identity().map_or(Ok(()), |path| identity::switch(path, key))?;
            tokio::time::sleep(STALE_FOR).await;
        }
        step(cluster, machines, next, key).await?;
        taken.push(next);
        say(match next {
            Step::Trust => "1/3: all machines trust the new key",
            Step::Switch => "2/3: all machines use the new key",
            _ => "3/3: all machines refuse the old key",
        });
    }
    cluster.identity().map_or(Ok(()), identity::finish)?;
    if let Err(error) = snapshots::create(cluster).await {
        eprintln!("warning: there is no backup with the new key yet: {error}");
    }
    if let Err(error) = proa_backup_client::commands::follow_key(cluster).await {
        eprintln!(
            "warning: the new key does not open the backups at the target yet, so keep the old one until proactl \
             backup run succeeds: {error}"
        );
    }
    Ok(())
}

async fn step(cluster: &Cluster, machines: &[Machine], step: Step, key: &ClusterKey) -> Result {
    let request = Request { step, key: Some(key.reveal()) };
    let results =
        observe::gather(machines.iter().map(|it| cluster.on(it).call(routes::KEY, "", &request)).collect());
    results.await.into_iter().collect::<Result>()?;
    // The daemons reload the key file at this interval.
    tokio::time::sleep(2 * STALE_FOR).await;
    Ok(())
}

/// Gives the current key to a machine that missed a rotation, and admits it again if it was retired.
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
    if let Some(machine) = connect_if_current(cluster, &endpoint, &key).await {
        say("The machine already has the current key.");
        if consent != Consent::DryRun {
            undo_retirement(cluster, &machine).await?;
            say("If it was retired, it can rejoin now.");
        }
        return Ok(());
    }
    // An identity that the rotation has kept is itself from before it.
    let own = cluster
        .identity()
        .map(|it| (identity::previous(it), identity::is_older(it, &key).then(|| it.to_owned())));
    let old = old
        .map(Path::to_owned)
        .or(own.and_then(|(previous, kept)| kept.or(Some(previous))))
        .filter(|old| old.exists());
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
        undo_retirement(cluster, &machine).await?;
        let request = Request { step: Step::Finish, key: Some(key.reveal()) };
        // The change closes the old identity's connection, which can happen before the response.
        if let Err(error) = machine.any().call(routes::KEY, "", &request).await
            && connect_if_current(cluster, &endpoint, &key).await.is_none()
        {
            return Err(error);
        }
        say("The machine has the current key and rejoins the cluster.");
    }
    Ok(())
}

async fn undo_retirement(cluster: &Cluster, machine: &Cluster) -> Result {
    let id = machine.first_id().ok_or("the machine has not told its ID")?;
    match cluster.any().call(routes::READMIT, id, &()).await {
        // Version 0.2 refuses no machine.
        Err(error) if error.code == Code::UnknownRoute => Ok(()),
        result => result,
    }
}

/// The machine at `endpoint`, if it accepts the caller's current identity and has no other key than `key`.
async fn connect_if_current(cluster: &Cluster, endpoint: &str, key: &ClusterKey) -> Option<Cluster> {
    let context = Context { endpoints: vec![endpoint.to_owned()], ..cluster.context.clone() };
    let machine = Cluster::connect(context).await.ok()?;
    let keys = machine.any().status().await.ok()?.keys;
    (keys == [key.cluster()]).then_some(machine)
}
