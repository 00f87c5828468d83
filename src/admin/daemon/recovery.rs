//! One machine's stages of a restore or quorum recovery. Each can be repeated until it is recorded as complete.

use std::fs;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use hyper::body::Incoming;
use proa_admin_model::recovery::{Request, is_due};
use proa_etcd_api::etcdserverpb::{
    MemberAddRequest, MemberListRequest, MemberRemoveRequest, PutRequest, RangeRequest,
};
use proa_fleet_model::registry::{Entry, Revision};
use proa_fleet_model::{cluster::Cluster, service::volumes::restore};
use proa_fleet_registry::store::Place;
use proa_key::{OUT_PREFIX, ShutOut};
use proa_machine_api::recovery::{Progress, Source, Stage};
use proa_machine_api::{About, Code, Error, Result, status::Bootstrap};
use proa_machine_client::{retry, wire};
use proa_machine_host::system::{blocking, load, machine_id, output, probe, read, remove, save, systemctl};
use proa_machine_host::{PROGRESS_FILE, STOP_MARKER, connect};
use tokio::sync::Mutex;

use crate::{daemon::Daemon, effective, inventory, keys, status};

const SNAPSHOT_FILE: &str = "/var/lib/proa/recovery.db";
/// The records of volumes in the store that a snapshot replaces.
const PINS_FILE: &str = "/var/lib/proa/recovery-pins.json";
const DROP_IN: &str = "/run/systemd/system/etcd.service.d/zz-recovery.conf";
/// The subdirectory of the data directory in which the snapshot is unpacked.
const RESTORED: &str = "restored";
/// Added to the revision. etcd's manual suggests this value: a week at 1500 writes a second.
const REVISION_GAP: i64 = 1_000_000_000;
const START_TIMEOUT: Duration = Duration::from_secs(300);

static RUNNING: Mutex<()> = Mutex::const_new(());

pub async fn stage_snapshot(body: Incoming) -> Result<String> {
    let _running = RUNNING.lock().await;
    wire::save(body, SNAPSHOT_FILE.as_ref(), 0o600).await
}

pub async fn advance(daemon: &Daemon, request: Request) -> Result {
    let _running = RUNNING.lock().await;
    let Progress { operation, stage } = &request.goal;
    let data = PathBuf::from(daemon.etcd()?.get("data-dir"));
    let source = (operation.seed == machine_id()).then_some(&operation.source);
    let recovery =
        Recovery { daemon, request: &request, source, archive: data.join(operation.archive()), data };
    let archives = Vec::from_iter(recovery.archive.exists().then(|| operation.archive()));
    if !is_due(&request.goal, load(PROGRESS_FILE).as_ref(), &archives)
        .map_err(|it| Error::new(Code::Conflict, it))?
    {
        return Ok(());
    }
    match stage {
        Stage::Prepare => recovery.prepare().await?,
        Stage::Stop => recovery.stop().await?,
        Stage::Start => recovery.start().await?,
        Stage::Finish => {
            return remove(SNAPSHOT_FILE).await.and(remove(PINS_FILE).await).and(remove(PROGRESS_FILE).await);
        }
    }
    save(PROGRESS_FILE, &request.goal).await
}

struct Recovery<'a> {
    daemon: &'a Daemon,
    request: &'a Request,
    /// Only the seed has one.
    source: Option<&'a Source>,
    data: PathBuf,
    archive: PathBuf,
}

impl Recovery<'_> {
    async fn prepare(&self) -> Result {
        let etcd = self.daemon.etcd()?;
        let unit = effective::overrides(&proa_etcd_server::settings::PROGRAM).await;
        for name in ["data-dir", "wal-dir", "name", "initial-cluster", "discovery", "config-file"] {
            if unit.as_ref().is_some_and(|it| {
                it.source(name) != proa_base::settings::Source::Default && it.get(name) != etcd.get(name)
            }) {
                return Err(format!(
                    "etcd's unit overrides {name}; move that setting to the parameter etcd.{name}"
                )
                .into());
            }
        }
        let Some(Source::Snapshot(sha256)) = self.source else { return Ok(()) };
        let _snapshot = wire::Temporary(SNAPSHOT_FILE.into());
        if blocking(|| wire::digest(SNAPSHOT_FILE.as_ref())).await? != *sha256 {
            return Err("the uploaded snapshot does not match its checksum".into());
        }
        let restored = self.data.join(RESTORED);
        let _ = tokio::fs::remove_dir_all(&restored).await;
        let bump = self.request.revision.saturating_add(REVISION_GAP);
        let mut flags = vec![format!("--data-dir={}", restored.display()), format!("--bump-revision={bump}")];
        // A new cluster ID, so that members of the old store cannot rejoin with their data.
        flags.push(format!("--initial-cluster-token={}", self.request.goal.operation.archive()));
        if let Bootstrap::Static { name, peer_urls } = status::bootstrap(etcd) {
            flags.push(format!("--initial-advertise-peer-urls={}", peer_urls.join(",")));
            flags.extend([
                format!("--initial-cluster={}", member_entry(&name, &peer_urls)),
                format!("--name={name}"),
            ]);
        }
        let mut words = vec!["etcdutl", "snapshot", "restore", SNAPSHOT_FILE, "--mark-compacted"];
        words.extend(flags.iter().map(String::as_str));
        output(&words).await.about("cannot unpack the snapshot")?;
        // The old store may be the reason for the restore.
        let old = probe(
            self.daemon.fleet()?.registry.read_together(&["volumes", "disks", "volume-work"].map(Place::all)),
        )
        .await;
        let entries = old
            .into_iter()
            .flat_map(|it| it.entries)
            .map(|it| (it.key, String::from_utf8_lossy(&it.value).into_owned()));
        save(PINS_FILE, &Vec::from_iter(entries)).await
    }

    /// Makes the new store agree with the disks.
    async fn correct_volumes(&self) -> Result {
        let (registry, reports) =
            (&self.daemon.fleet()?.registry, self.request.disks.clone().unwrap_or_default());
        let (restored, revision) = registry.read_cluster().await?;
        let entry = |(key, value): (String, String)| Entry {
            key,
            value: value.into(),
            create_revision: Revision(0),
            mod_revision: Revision(0),
        };
        let saved = Cluster::from_entries(load::<Vec<_>>(PINS_FILE).into_iter().flatten().map(entry));
        let previous = if self.source == Some(&Source::Survivor) { &restored } else { &saved };
        for txn in restore::correct(&restored, revision, previous.catalog(), &reports) {
            registry.commit(&txn).await?;
        }
        Ok(())
    }

    async fn stop(&self) -> Result {
        save(STOP_MARKER, &self.request.goal.operation).await?;
        systemctl("stop etcd fleetd locksmithd").await?;
        remove_drop_in().await?;
        let log =
            self.daemon.etcd()?.given("wal-dir").map(PathBuf::from).filter(|it| !it.starts_with(&self.data));
        for directory in [self.data.clone()].into_iter().chain(log) {
            let archive = directory.join(self.request.goal.operation.archive());
            if self.source == Some(&Source::Survivor) {
                tokio::fs::create_dir_all(&archive).await?;
                for entry in member_files(&directory)? {
                    output(&["cp", "-af", &entry.to_string_lossy(), &archive.to_string_lossy()]).await?;
                }
            } else {
                blocking(move || move_files(&directory, &archive)).await?;
            }
        }
        save(
            self.archive.join("revoked.json"),
            &ShutOut::parse(&read(proa_transport::tls::out_file(&self.daemon.key_file))).0,
        )
        .await?;
        let key = self.request.key.as_ref().map(|key| key.parse()).transpose()?;
        keys::offer_to_fleetd(self.daemon, key, &self.request.wrapping_keys).await?;
        output(&["sync"]).await.map(drop)
    }

    async fn start(&self) -> Result {
        let (restored, data) = (self.data.join(RESTORED), self.data.clone());
        let environment = match (self.source, status::bootstrap(self.daemon.etcd()?)) {
            (Some(Source::Snapshot(_)), _) if restored.exists() => {
                blocking(move || move_files(&restored, &data).and_then(|()| Ok(fs::remove_dir(&restored)?)))
                    .await?;
                None
            }
            (Some(Source::Survivor), _) => Some("ETCD_FORCE_NEW_CLUSTER=true".to_owned()),
            (None, Bootstrap::Static { name, peer_urls }) if !self.daemon.has_member_data() => {
                let members = retry(START_TIMEOUT, || self.add_member(&name, &peer_urls)).await?;
                Some(format!(
                    "ETCD_INITIAL_CLUSTER_STATE=existing {:?}",
                    format!("ETCD_INITIAL_CLUSTER={}", members.replace('%', "%%"))
                ))
            }
            _ => None,
        };
        remove(STOP_MARKER).await?;
        if let Some(environment) = environment {
            proa_base::file::replace(
                DROP_IN.as_ref(),
                format!("[Service]\nEnvironment={environment}\n").as_bytes(),
            )?;
            systemctl("daemon-reload").await?;
            let started = self.restart_member().await;
            remove_drop_in().await.and(started)?;
        }
        self.restart_member().await?;
        if self.source.is_some() {
            self.keep_revocations().await?;
            retry(START_TIMEOUT, || self.correct_volumes())
                .await
                .about("cannot update the locations of volumes")?;
        }
        inventory::list(self.daemon).await;
        // The client uses fleetd next.
        for (command, unit) in
            [("restart", "fleetd"), ("--no-block restart", "locksmithd"), ("--no-block try-restart", "netd")]
        {
            if systemctl(&format!("show --value --property=LoadState {unit}")).await?.trim() != "masked" {
                systemctl(&format!("{command} {unit}")).await?;
            }
        }
        Ok(())
    }

    async fn restart_member(&self) -> Result {
        systemctl("stop etcd").await?;
        systemctl("--no-block start etcd").await?;
        let client = &self.daemon.fleet()?.local;
        let ready = retry(START_TIMEOUT, || {
            probe(client.range(RangeRequest { key: "/".into(), ..RangeRequest::default() }))
        });
        ready.await.about("the member has not started; see proactl logs -u etcd").map(drop)
    }

    /// Adds this machine to the seed's store, and returns the value for `initial-cluster`.
    async fn add_member(&self, name: &str, peer_urls: &[String]) -> Result<String> {
        let config = &self.daemon.fleet()?.config;
        let own = proa_etcd_api::url::parse(config.etcd_servers.first().ok_or("no store is configured")?)?;
        let address =
            SocketAddr::new(self.request.seed_address.parse()?, own.address.tcp().map_or(2379, |it| it.port));
        let seed = connect(config, &format!("{}://{address}", if own.encrypted { "https" } else { "http" }))?;
        let mut members = seed.member_list(MemberListRequest { linearizable: false }).await?.members;
        // With a cluster key, members list `https` whatever their setting says.
        let plain = |urls: &[String]| urls.join(",").replace("https://", "http://");
        let is_own = |urls: &[String]| plain(urls) == plain(peer_urls);
        let known = members.iter().find(|it| is_own(&it.peer_urls)).map(|it| (it.id, it.name.is_empty()));
        // A member that has started before must not return without its log.
        if let Some((id, false)) = known {
            seed.member_remove(MemberRemoveRequest { id }).await?;
        }
        if !matches!(known, Some((_, true))) {
            members = seed
                .member_add(MemberAddRequest { peer_urls: peer_urls.to_vec(), is_learner: false })
                .await?
                .members;
        }
        let entries = members
            .iter()
            .map(|it| member_entry(if is_own(&it.peer_urls) { name } else { &it.name }, &it.peer_urls));
        Ok(entries.collect::<Vec<_>>().join(","))
    }

    /// Users who were revoked after the snapshot stay revoked.
    async fn keep_revocations(&self) -> Result {
        let client = &self.daemon.fleet()?.local;
        let (_, restored) = proa_etcd_client::identities::revoked(client).await?;
        for (name, time) in ShutOut(load(self.archive.join("revoked.json")).unwrap_or_default()).0 {
            if restored.0.get(&name) < Some(&time) {
                let (key, value) = (format!("{OUT_PREFIX}{name}").into(), time.to_string().into());
                client.put(PutRequest { key, value, ..PutRequest::default() }).await?;
            }
        }
        Ok(())
    }
}

async fn remove_drop_in() -> Result {
    remove(DROP_IN).await?;
    systemctl("daemon-reload").await.map(drop)
}

fn member_entry(name: &str, peer_urls: &[String]) -> String {
    peer_urls.iter().map(|url| format!("{name}={url}")).collect::<Vec<_>>().join(",")
}

fn member_files(directory: &Path) -> Result<Vec<PathBuf>> {
    let mut paths = Vec::new();
    for entry in fs::read_dir(directory).about(directory.display())? {
        let name = entry?.file_name();
        if name != RESTORED && name != "lost+found" && !name.to_string_lossy().starts_with("before-") {
            paths.push(directory.join(name));
        }
    }
    Ok(paths)
}

/// Moves the content and not the directory, which may be a mount point.
fn move_files(from: &Path, to: &Path) -> Result {
    fs::create_dir_all(to).about(to.display())?;
    for path in member_files(from)? {
        fs::rename(&path, to.join(path.strip_prefix(from)?)).about(path.display())?;
    }
    Ok(fs::File::open(to)?.sync_all()?)
}
