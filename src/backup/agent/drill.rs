//! The execution of a restore drill; see [`proa_backup_model::drill`].
//!
//! Each copy is a transient unit that runs `fleet-container`, and so starts and is checked like a replica. Its files
//! and namespaces are in memory, and the scratch directories are recorded, so [`clean_up`] removes what a crash leaves.

use std::path::{Path, PathBuf};
use std::time::Duration;

use proa_backup_model::drill::{Plan, Service};
use proa_backup_model::history;
use proa_backup_model::plan::{Group, Item};
use proa_backup_model::records::{DRILL_UNFINISHED, Record};
use proa_fleet_model::cluster::Cluster;
use proa_fleet_model::runtime::arguments::container_name;
use proa_fleet_model::service::container::{CONFIDENTIAL_FILE, Confidential, OWN_SECRETS_EXTENSION};
use proa_fleet_model::service::container_unit;
use proa_fleet_model::unit_file::UnitFile;
use proa_machine_api::{About, Code, Result};
use proa_machine_host::system::{self, output, systemctl};
use proa_volume_executor::{binds, files, scratch};
use proa_volume_operations_agent::execute;

use super::{Job, now_unix_s, repository::Session};

const DIRECTORY: &str = "/run/proa/drill";
/// The start of the names of its units and network namespaces.
const NAME: &str = "proa-drill";
const NAMESPACES: &str = "/run/netns";
const PROPERTIES: &str = "Type=notify Requires=docker.service After=docker.service BindsTo=proad-worker.service \
                          After=proad-worker.service CPUWeight=10 IOWeight=10 OOMScoreAdjust=900 OOMPolicy=continue \
                          KillSignal=SIGKILL";
/// A service has the timeout of a deployment, and the time to load a dump at this rate.
const LOAD_BYTES_PER_S: u64 = 1 << 20;
/// The services must keep running for their `monitor` time, and at least this long. Without a health check, that is all
/// that shows a failure.
const MIN_MONITOR_MS: u64 = 5000;
const VERIFY_TIMEOUT: Duration = Duration::from_secs(3600);

/// Removes the units, namespaces and files of a drill. [`scratch::sweep`] removes its data.
pub async fn clean_up() -> Result {
    if !Path::new(DIRECTORY).exists() {
        return Ok(());
    }
    systemctl(&format!("stop {NAME}-*.service")).await?;
    for entry in std::fs::read_dir(NAMESPACES).into_iter().flatten().flatten() {
        if let Some(name) = entry.file_name().to_str().filter(|name| name.starts_with(NAME)) {
            ip(&format!("netns delete {name}")).await?;
        }
    }
    execute(|| binds::release(NAME).and_then(|()| files::remove(DIRECTORY.as_ref()))).await
}

async fn ip(arguments: &str) -> Result {
    output(&Vec::from_iter(["ip"].into_iter().chain(arguments.split(' ')))).await.map(drop)
}

/// Creates a namespace for each service, on a bridge that has no other port.
async fn create_network(count: usize) -> Result {
    let mut commands = vec![format!("netns add {NAME}"), format!("-n {NAME} link add hub up type bridge")];
    for index in 0..count {
        commands.extend([
            format!("netns add {NAME}-{index}"),
            format!("-n {NAME} link add port{index} up master hub type veth peer eth0 netns {NAME}-{index}"),
            format!("-n {NAME}-{index} address add {}/24 dev eth0", Plan::address(index)),
            format!("-n {NAME}-{index} link set eth0 up"),
            format!("-n {NAME}-{index} link set lo up"),
        ]);
    }
    for command in commands {
        ip(&command).await?;
    }
    Ok(())
}

impl Job<'_> {
    /// Runs a drill for one of all `groups`, and records its result.
    pub async fn drill(&self, cluster: &Cluster, groups: &[Group], group: &Group) -> Result {
        let plan = Plan::of(cluster, groups, group);
        let record = async |change: &(dyn Fn(&Item, &mut Record) + Sync)| {
            for item in &group.items {
                self.records.update(&item.repository, |record| change(item, record)).await?;
            }
            Result::Ok(())
        };
        // A drill that crashes the machine must not be repeated at once.
        let interrupted = Some(DRILL_UNFINISHED.to_owned());
        record(&|_, it| (it.drilled_unix_s, it.drill_obstacle) = (Some(now_unix_s()), interrupted.clone()))
            .await?;
        let result = Box::pin(self.run_drill(&plan)).await;
        let cleaned = async { clean_up().await.and(execute(scratch::sweep).await) }.await;
        record(&|item, it| {
            (it.drilled_unix_s, it.drill_obstacle) = (Some(now_unix_s()), None);
            match &result {
                Ok(()) => {
                    (it.drill_error, it.proven_unix_s) = (None, it.drilled_unix_s);
                    it.was_started = plan.starts_user_of(item);
                }
                Err(error) if error.code == Code::NoSpace => it.drill_obstacle = Some(error.message.clone()),
                Err(error) => it.drill_error = Some(error.message.clone()),
            }
        })
        .await?;
        result.and(cleaned)
    }

    async fn run_drill(&self, plan: &Plan<'_>) -> Result {
        let (session, mut directories, mut total_bytes) = (self.reading().await?, Vec::new(), 0);
        for item in &plan.items {
            let (directory, size_bytes) =
                self.download(&session, item).await.about(format!("cannot restore {}", item.volume.name))?;
            directories.push(directory);
            total_bytes += size_bytes;
        }
        if plan.services.is_empty() {
            return Ok(());
        }
        files::create_private_directory(DIRECTORY.as_ref())?;
        create_network(plan.services.len()).await?;
        let mut commands = Vec::new();
        for (index, service) in plan.services.iter().enumerate() {
            let (file, command) = self.write_unit(plan, index, &directories).await?;
            let timeout_s = service.version.spec.update.timeout_ms / 1000 + total_bytes / LOAD_BYTES_PER_S;
            start(index, &file, timeout_s)
                .await
                .map_err(|_| failure(index, "", service, "did not become healthy"))?;
            commands.push(command);
        }
        let monitor_ms =
            plan.services.iter().map(|it| it.version.spec.update.monitor_ms).fold(MIN_MONITOR_MS, u64::max);
        tokio::time::sleep(Duration::from_millis(monitor_ms)).await;
        for ((index, service), command) in plan.services.iter().enumerate().zip(commands) {
            let is_active = systemctl(&format!("is-active {NAME}-{index}")).await;
            is_active.map_err(|_| failure(index, "", service, "has exited"))?;
            if let Some(command) = command {
                verify(index, command)
                    .await
                    .map_err(|_| failure(index, "-verify", service, "has failed its verify command"))?;
            }
        }
        Ok(())
    }

    /// Restores the newest backup of a volume into a scratch directory. Returns that, and the size of the data.
    async fn download(&self, session: &Session, item: &Item) -> Result<(PathBuf, u64)> {
        let (name, source) = (&item.repository, item.selection.source.clone());
        let history = session.history(name).await?;
        history::check_recorded(&history, name, self.records.get(name).await?.saved_unix_s)?;
        let snapshot = history::choose(&history, (name, "it"), None)?;
        let size_bytes = snapshot.size_bytes.unwrap_or(0);
        let directory = execute(move || scratch::create_near(&source)).await?;
        let check = |needed_bytes| {
            let directory = directory.clone();
            async move {
                let result = execute(move || scratch::check_reserve(&directory, needed_bytes, 0)).await;
                result.map_err(|_| {
                    proa_machine_api::Error::new(Code::NoSpace, "its machine has no room for a copy")
                })
            }
        };
        check(size_bytes).await?;
        session
            .holding(name, snapshot)?
            .restore(snapshot, &["--include=/data"], &directory, || check(0))
            .await?;
        Ok((directory, size_bytes))
    }

    /// Writes the unit file and the secrets of one copy. Returns the file, and the service's verify command.
    async fn write_unit(
        &self,
        plan: &Plan<'_>,
        index: usize,
        directories: &[PathBuf],
    ) -> Result<(PathBuf, Option<Vec<String>>)> {
        let restored = |item: usize, rest: &str| scratch::bind(NAME, &directories[item], rest);
        let instance = plan.instance(index, &format!("{NAMESPACES}/{NAME}-{index}"), restored)?;
        let (file, version) = (Path::new(DIRECTORY).join(unit_name(index)), plan.services[index].version);
        let secrets = file.with_extension(OWN_SECRETS_EXTENSION);
        files::create_private_directory(&secrets)?;
        for (name, id) in &version.secrets {
            tokio::fs::write(secrets.join(name.as_str()), self.host.open_secret(id).await?).await?;
        }
        let mut confidential = match &version.confidential {
            // serde's message could quote a value.
            Some(id) => serde_json::from_slice(&self.host.open_secret(id).await?)
                .or(Err("invalid service settings"))?,
            None => Confidential::default(),
        };
        (confidential.readiness, confidential.pre_stop) = (None, Vec::new());
        system::save(secrets.join(CONFIDENTIAL_FILE), &confidential).await?;
        tokio::fs::write(&file, UnitFile::from_options(&container_unit::run(&instance))?.text()).await?;
        Ok((file, confidential.verify_command.map(proa_backup_model::dump::strict)))
    }
}

fn unit_name(index: usize) -> String {
    format!("{NAME}@{index}.service")
}

/// The message has none of the service's output, because viewers read it.
fn failure(index: usize, suffix: &str, service: &Service, what: &str) -> String {
    format!(
        "the copy of {} {what}; see proactl logs -m {:.8} -u {NAME}-{index}{suffix}",
        service.original.service,
        system::machine_id()
    )
}

/// Returns once a copy is healthy.
async fn start(index: usize, file: &Path, timeout_s: u64) -> Result {
    let (file, unit) = (file.to_string_lossy(), format!("--unit={NAME}-{index}"));
    let own = [
        format!("TimeoutStartSec={timeout_s}"),
        format!("ExecStopPost=-/usr/bin/fleet-container cleanup {file}"),
    ];
    let properties = PROPERTIES.split_whitespace().map(str::to_owned).chain(own);
    let properties = Vec::from_iter(properties.map(|it| format!("--property={it}")));
    let words = ["systemd-run", "--quiet", "--collect", &unit]
        .into_iter()
        .chain(properties.iter().map(String::as_str));
    output(&Vec::from_iter(words.chain(["fleet-container", "run", &file]))).await.map(drop)
}

/// Runs a command in a copy.
async fn verify(index: usize, command: Vec<String>) -> Result {
    let (container, unit) =
        (container_name(&unit_name(index).parse()?), format!("--unit={NAME}-{index}-verify"));
    let limit = format!("--property=RuntimeMaxSec={}", VERIFY_TIMEOUT.as_secs());
    let run = [
        "systemd-run",
        "--quiet",
        "--wait",
        "--collect",
        "--expand-environment=no",
        "--description=Verify",
        &unit,
        &limit,
    ];
    let words =
        run.into_iter().chain(["podman", "exec", "--", &container]).chain(command.iter().map(String::as_str));
    output(&Vec::from_iter(words)).await.map(drop)
}
