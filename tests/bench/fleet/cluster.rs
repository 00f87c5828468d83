//! The cluster under measurement: three store members, an engine and an API as processes, and simulated machines.

use std::{
    collections::BTreeMap,
    fs::File,
    path::PathBuf,
    process::{Child, Command, Stdio},
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering::Relaxed},
    },
    time::{Duration, Instant},
};

use proa_etcd_client::{
    Client, Timeouts,
    api::{
        etcdserverpb::{PutRequest, RangeRequest},
        mvccpb::KeyValue,
    },
    prefix_range,
};
use proa_fleet_model::registry::PREFIX;
use tempfile::TempDir;
use tokio::time::{sleep, sleep_until};

use crate::{
    Args, Result,
    daemons::{self, Progress},
    machine::{self, Machine},
    probes,
    server::{self, Servers},
};

pub const MEMBERS: usize = 3;
/// Machines boot evenly over one heartbeat interval. Simultaneous heartbeats would be unrealistically cheap.
const BOOT_PERIOD: Duration = Duration::from_millis(9600);
const TIMEOUT: Duration = Duration::from_secs(240);

/// A client with a machine's certificate.
fn connect(store: &Servers) -> Result<Client> {
    let timeouts = Timeouts { request: TIMEOUT, ..Timeouts::default() };
    Ok(Client::with_tls(&store.urls, timeouts, probes::pass()?.into())?)
}

/// A cordoned fleetd process. It is killed when dropped.
pub struct Fleetd {
    process: Child,
    program: String,
    directory: PathBuf,
}

impl Fleetd {
    /// `number` must be above those of the simulated machines.
    pub async fn start(store: &Servers, number: usize, url: &str, flags: &[&str]) -> Result<Self> {
        let (id, directory) = (machine::id(number), store.folder().join(format!("fleetd{number}")));
        std::fs::create_dir(&directory)?;
        let cordon = PutRequest {
            key: format!("{PREFIX}cordons/{id}").into(),
            value: "{}".into(),
            ..PutRequest::default()
        };
        let client = connect(store)?;
        client.put(cordon).await?;
        let program = std::path::absolute(&server::ours().command[0])?.display().to_string();
        let process = Command::new(&program)
            .args([
                "fleetd",
                "--systemd-user",
                "--public-ip=127.0.0.1",
                "--machine-id",
                &id,
                "--etcd-servers",
                url,
            ])
            .args(flags)
            .arg("--socket")
            .arg(directory.join("socket"))
            .arg("--units-directory")
            .arg(directory.join("units"))
            .env("XDG_RUNTIME_DIR", &directory)
            .stdin(Stdio::null())
            .stderr(File::create(directory.join("log"))?)
            .spawn()?;
        let fleetd = Self { process, program, directory };
        wait_for_keys(&client, &format!("machines/{id}"), 1).await?;
        Ok(fleetd)
    }

    pub fn usage(&self) -> server::Usage {
        server::usage(self.process.id())
    }

    pub fn kill(&mut self) {
        let _ = (self.process.kill(), self.process.wait());
    }

    /// Writes a file into fleetctl's working directory.
    pub fn write(&self, name: &str, text: &str) -> Result {
        Ok(std::fs::write(self.directory.join(name), text)?)
    }

    /// Runs fleetctl with space-separated arguments, and returns the number of lines that it has printed.
    pub async fn fleetctl(&self, arguments: &str) -> Result<usize> {
        let mut command = tokio::process::Command::new(&self.program);
        command.args([
            "fleetctl",
            "--request-timeout=60",
            &format!("--endpoint=unix://{}/socket", self.directory.display()),
        ]);
        command
            .args(arguments.split(' '))
            .current_dir(&self.directory)
            .env("PROA_CONFIG_DIR", &self.directory)
            .kill_on_drop(true);
        let output = tokio::time::timeout(TIMEOUT, command.output()).await??;
        if !output.status.success() {
            return Err(format!(
                "fleetctl {arguments:.40}: {:.400}",
                String::from_utf8_lossy(&output.stderr)
            )
            .into());
        }
        Ok(output.stdout.iter().filter(|byte| **byte == b'\n').count())
    }
}

impl Drop for Fleetd {
    fn drop(&mut self) {
        self.kill();
    }
}

pub struct Cluster {
    /// The initial number of simulated machines.
    pub size: usize,
    pub machines: BTreeMap<usize, Machine>,
    pub engine: Fleetd,
    pub api: Fleetd,
    pub client: Client,
    pub store: Servers,
    running: Arc<AtomicUsize>,
    daemons: Vec<Arc<Progress>>,
    _units: TempDir,
}

impl Cluster {
    pub async fn start(size: usize, args: &Args) -> Result<Self> {
        let mut product = server::ours();
        if let Some(program) = &args.store {
            product.command[0].clone_from(program);
        }
        let store = Servers::start(&product, MEMBERS, &args.data, &[]).await;
        let client = connect(&store)?;
        let engine = Fleetd::start(&store, size + 1, &store.urls[0], &[]).await?;
        let api = Fleetd::start(&store, size + 2, &store.urls[1], &["--disable-engine"]).await?;
        wait_for_keys(&client, "engine/", 1).await?;
        for number in (1..=size).filter(|_| !args.only_fleetd) {
            daemons::register(&client, number).await?;
        }
        // Like /run on a real machine, it is in memory.
        let units = tempfile::tempdir_in("/dev/shm")?;
        let (status, began, mut machines, mut daemons) =
            (probes::status_responder().await?, Instant::now(), BTreeMap::new(), Vec::new());
        for number in 1..=size {
            sleep_until((began + BOOT_PERIOD * number as u32 / size as u32).into()).await;
            let flags = [
                format!("--etcd-servers={}", store.urls[number % MEMBERS]),
                // Unlike a real machine, each one waits for the CPU behind all the others.
                "--etcd-request-timeout=30".to_owned(),
                format!("--advertise={status}"),
                format!("--disable-engine={}", !args.all_candidates),
            ];
            let mut machine = Machine::boot(number, units.path(), &flags)?;
            if !args.only_fleetd {
                daemons.push(daemons::start(&mut machine, number)?);
            }
            machines.insert(number, machine);
        }
        wait_for_keys(&client, "machines/", size + 2).await?;
        let cluster = Self {
            size,
            machines,
            daemons,
            engine,
            api,
            running: probes::count_running(&client),
            client,
            store,
            _units: units,
        };
        until("the daemons to read their records", || daemons::have_loaded(&cluster.daemons)).await?;
        Ok(cluster)
    }

    /// Waits until every netd knows this many healthy replicas, and returns that moment; `None` without netd.
    pub async fn until_routed(&self, replicas: usize) -> Result<Option<Instant>> {
        if self.daemons.is_empty() {
            return Ok(None);
        }
        until("the endpoints", || daemons::know_replicas(&self.daemons, replicas)).await.map(Some)
    }

    pub fn running(&self) -> usize {
        self.running.load(Relaxed)
    }

    /// Waits until exactly this many units run, and returns that moment.
    pub async fn until_running(&self, count: usize) -> Result<Instant> {
        let result = until("units", || self.running() == count).await;
        result.map_err(|error| format!("{error}: {} of {count} run", self.running()).into())
    }

    /// Waits until nothing has been written for longer than a new replica is monitored.
    pub async fn until_quiet(&self) -> Result {
        let (began, mut last) = (Instant::now(), (None, Instant::now()));
        while last.1.elapsed() < Duration::from_secs(6) {
            let response =
                self.client.range(RangeRequest { key: PREFIX.into(), ..RangeRequest::default() }).await?;
            let revision = response.header.map(|header| header.revision);
            if revision != last.0 {
                last = (revision, Instant::now());
            }
            if began.elapsed() > TIMEOUT {
                return Err("the registry keeps changing".into());
            }
            sleep(Duration::from_millis(250)).await;
        }
        Ok(())
    }

    /// The CPU seconds of the engine, the API, the store and the simulated machines.
    pub fn cpu_s(&self) -> [f64; 4] {
        [self.engine.usage(), self.api.usage(), self.store.usage(), server::usage(std::process::id())]
            .map(|it| it.cpu_s)
    }

    pub fn cpu_s_since(&self, before: [f64; 4]) -> [f64; 4] {
        let now = self.cpu_s();
        std::array::from_fn(|index| now[index] - before[index])
    }
}

async fn until(what: &str, condition: impl Fn() -> bool) -> Result<Instant> {
    let began = Instant::now();
    while !condition() {
        if began.elapsed() > TIMEOUT {
            return Err(format!("timed out waiting for {what}").into());
        }
        sleep(Duration::from_millis(10)).await;
    }
    Ok(Instant::now())
}

/// The registry's keys with this prefix.
pub async fn keys(client: &Client, prefix: &str) -> Result<Vec<KeyValue>> {
    let (key, range_end) = prefix_range(format!("{PREFIX}{prefix}").as_bytes());
    Ok(client.range(RangeRequest { key, range_end, ..RangeRequest::default() }).await?.kvs)
}

async fn wait_for_keys(client: &Client, prefix: &str, count: usize) -> Result {
    let began = Instant::now();
    while keys(client, prefix).await?.len() < count {
        if began.elapsed() > TIMEOUT {
            return Err(format!("timed out waiting for {count} keys under {prefix}").into());
        }
        sleep(Duration::from_millis(100)).await;
    }
    Ok(())
}
