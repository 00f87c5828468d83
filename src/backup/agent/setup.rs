//! Setting, opening and removing a target.

use proa_backup_model::api::{Foreign, Opened, Setup};
use proa_backup_model::history::{self, History};
use proa_backup_model::records::{Catalog, Record, Settings};
use proa_backup_model::target::{Access, Location, Target};
use proa_backup_model::{CLUSTER, NO_TARGET};
use proa_key::ClusterKey;
use proa_machine_api::{About, Code, Result};
use proa_machine_client::random_id;
use proa_machine_host::{Host, system::output};
use proa_transport::tls::read_keys;

use super::keys::{self, read_catalog};
use super::records::{self, Records};
use super::{RUNNING, locks, ownership, repository::Session};

fn cluster_key(host: &Host, given: Option<String>) -> Result<ClusterKey> {
    match given {
        Some(text) => Ok(text.parse()?),
        None => read_keys(&host.key_file).map(|it| it.own).map_err(|_| {
            "backups are encrypted with the cluster key, and the cluster has none; run proactl auth enable".into()
        }),
    }
}

/// The access to the backups that a catalog describes.
fn access_of(catalog: &Catalog, target: Target) -> Access {
    let Catalog { settings, password, generations, .. } = catalog.clone();
    Access { id: settings.id, target, password, generations }
}

pub async fn open(host: &Host, other: Option<(Target, Option<String>)>) -> Result<Opened> {
    let Some((target, key)) = other else {
        let overview = records::overview(host).await?;
        let settings = overview.settings.ok_or(NO_TARGET)?;
        let access = records::access(host, &settings).await?;
        return Ok(Opened {
            access: access.for_client(),
            catalog: Catalog { settings, records: overview.records, ..Catalog::default() },
        });
    };
    let session = Session::new(access_of(&Catalog::default(), target))?;
    let (catalog, mut target) =
        (read_catalog(&session, &cluster_key(host, key)?).await?, session.access.target.clone());
    let catalog = catalog.ok_or_else(|| format!("{} has no backups of a cluster", target.location))?;
    target.credentials.known_hosts = session.known_hosts();
    Ok(Opened { access: access_of(&catalog, target).for_client(), catalog })
}

/// Whether the session's password opens the cluster's repository.
async fn is_own(session: &Session) -> Result<bool> {
    match session.first(CLUSTER).read(&["cat", "config"]).await {
        Err(error) if matches!(error.code, Code::NotFound | Code::Unauthenticated) => Ok(false),
        result => result.map(|_| true),
    }
}

/// Finds or creates this cluster's backups at a target. Returns their access, and the records of existing ones.
async fn connect(
    host: &Host,
    target: Target,
    (current, setup): (Option<Access>, &Setup),
) -> Result<(Access, Option<Catalog>)> {
    let new = Access { id: random_id()?, target, password: keys::new_password()?, generations: Vec::new() };
    let (key, mut session, mut catalog) =
        (cluster_key(host, setup.key.clone())?, Session::new(new.clone())?, None);
    if let Some(current) = &current {
        session.access = Access { target: new.target.clone(), ..current.clone() };
    }
    if current.is_none() || setup.key.is_some() || !is_own(&session).await? {
        catalog = read_catalog(&session, &key).await?;
        session.access = new;
        match &catalog {
            None => {
                let first = session.access.all().swap_remove(0);
                locks::holding(host, CLUSTER, keys::initialize(&session, first, &key)).await?;
            }
            Some(found) if setup.may_exist => {
                session.access = access_of(found, session.access.target.clone())
            }
            Some(_) => {
                return Err(
                    "it already has the backups of a cluster; restore them with proactl backup restore \
                    --cluster --from TARGET, continue them with --existing, or choose another path"
                        .into(),
                );
            }
        }
    }
    let verdict = ownership::read(host, &session).await?;
    match (verdict.check(), setup.foreign) {
        (Ok(()), _) => verdict.claim(host, &session).await?,
        (Err(_), Foreign::TakeOver) => {
            // Otherwise neither cluster could make backups.
            keys::own_catalog(&session, &cluster_key(host, None)?).await?;
            verdict.claim(host, &session).await?;
        }
        (Err(error), Foreign::Refuse) => return Err(error),
        (Err(_), Foreign::Read) => {}
    }
    session.access.target.credentials.known_hosts = session.known_hosts();
    Ok((session.access.clone(), catalog))
}

/// A volume that contained the target would be saved into itself.
async fn check_directory(host: &Host, location: &Location) -> Result {
    let Location::Machine { machine, directory } = location else { return Ok(()) };
    let records = records::overview(host).await?.records;
    let mut volumes = records.values().filter(|it| it.is_current && it.has_content()).map(|it| &it.volume);
    match volumes
        .find(|it| it.machine == *machine && proa_volume_model::source::contains(&it.source, directory))
    {
        Some(volume) => {
            Err(format!("it is inside the volume {}; choose another directory", volume.id).into())
        }
        None => Ok(()),
    }
}

/// Copies a catalog's records. Volumes are saved after the catalog too, so their repositories have the last word.
async fn adopt_records(records: &Records, catalog: &Catalog, session: &Session) -> Result {
    for (name, found) in &catalog.records {
        let history = match found.is_current && name != CLUSTER {
            true => session.history(name).await,
            false => Ok(History::new()),
        };
        let adopt = |record: &mut Record| {
            if record.run < found.run || record.since_unix_s == 0 {
                record.clone_from(found);
            }
            match &history {
                Ok(history) => record.observe(&history::complete(history, name)),
                // One damaged repository must not stop the restore of a cluster.
                Err(error) => record.check_error = Some(error.message.clone()),
            }
        };
        records.update(name, adopt).await?;
    }
    Ok(())
}

/// Returns lines for the operator.
pub async fn set(host: &Host, setup: Setup) -> Result<Vec<String>> {
    let _running = RUNNING.lock().await;
    cluster_key(host, None)?;
    // After a restore, the secret may not have been encrypted for this cluster's key yet.
    let current = records::secret(host).await.ok().flatten();
    let target = setup.target.clone().or(current.as_ref().map(|it| it.target.clone()));
    let mut target = target.ok_or("the cluster has no backup target yet; specify one")?;
    current.iter().for_each(|it| target.inherit(&it.target));
    let (location, knew_host) = (target.location.clone(), !target.credentials.known_hosts.is_empty());
    let connected = async {
        check_directory(host, &location).await?;
        connect(host, target, (current, &setup)).await
    };
    let (access, catalog) = Box::pin(connected).await.about(format!("cannot use {location}"))?;
    let records = Records::of(host, &access.id)?;
    if setup.foreign == Foreign::TakeOver {
        for name in records.all().await?.keys() {
            records.update(name, Record::clear_refusals).await?;
        }
    }
    if let Some(catalog) = &catalog {
        adopt_records(&records, catalog, &Session::new(access.clone())?).await?;
    }
    records::write_secret(Some(&access)).await?;
    let settings = Settings { id: access.id.clone(), location: location.to_string(), ..setup.settings };
    records::write_settings(host, Some(&settings)).await?;
    records.remove_others().await?;
    if knew_host || !matches!(location, Location::Sftp(_)) {
        return Ok(Vec::new());
    }
    let (known_hosts, session) = (access.target.credentials.known_hosts.clone(), Session::new(access)?);
    let file = session.write("accepted", known_hosts.as_bytes())?;
    let fingerprints = output(&["ssh-keygen", "-l", "-f", &file.to_string_lossy()]).await?;
    Ok(fingerprints.lines().map(|it| format!("Trusting the server's host key from now on: {it}")).collect())
}

pub async fn remove(host: &Host) -> Result {
    // The secret goes first. If this is interrupted, backups fail, and doctor says so.
    match records::write_secret(None).await {
        Err(error) if error.code != Code::NotFound => Err(error),
        Ok(()) | Err(_) => records::write_settings(host, None).await,
    }
}
