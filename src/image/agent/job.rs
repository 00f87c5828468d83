//! Builds and loads: the choice of their machine, and the unit that limits them.
//!
//! The response has the frames of `fleetctl exec`: the job's output as standard error, and the [`Product`]s as
//! standard output.
//!
//! A build is a transient unit. ext4 has no quota here, so it polls the free space, and a file size limit bounds
//! a single allocation.

use std::os::fd::OwnedFd;
use std::process::Stdio;
use std::sync::Arc;
use std::time::{Duration, Instant};

use http::{HeaderValue, Request, Response};
use hyper::body::Incoming;
use proa_base::utc::now_unix_s;
use proa_fleet_model::exec::Frame;
use proa_fleet_model::images::{Digest, repository};
use proa_image_model::job::{Product, memory_budget_bytes};
use proa_image_model::tenancy::{Confinement, own_source};
use proa_image_model::{Images, claim, routes};
use proa_image_store::job::{RESULT_FILE, disk_budget};
use proa_machine_api::{About, Code, Error, Result};
use proa_machine_client::wire::{self, Body};
use proa_machine_host::system::{self, machine_id, probe, systemctl};
use proa_machine_host::{Host, peers};
use proa_transport::delegation::Principal;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::unix::pipe;
use tokio::sync::{Mutex, mpsc::Sender};
use tokio::time::timeout;

/// Marks a request for which another machine has chosen this one.
const CHOSEN_HEADER: &str = "proa-builder";
const UNIT: &str = "proa-build.service";
/// Services get ten times the CPU time and disk bandwidth of a build, and outlast it if memory runs out.
const PROPERTIES: &str = "Requires=docker.service After=docker.service BindsTo=proad-worker.service \
                          After=proad-worker.service Delegate=yes DelegateSubgroup=main \
                          CPUWeight=10 IOWeight=10 TasksMax=4096 MemorySwapMax=0 OOMScoreAdjust=900 OOMPolicy=continue \
                          KillSignal=SIGKILL RuntimeDirectory=proa-build RuntimeDirectoryMode=0700";
/// A deployer's build is part of the service network, and cannot open a device node that an image brings along.
const CONFINED_PROPERTIES: &str = "Wants=netd.service After=netd.service DevicePolicy=closed";
/// The least space with which a machine accepts a job.
const MIN_BUDGET_BYTES: u64 = 32 << 20;
/// The time for which a second copy of an image is retried.
const COPY_PATIENCE: Duration = Duration::from_secs(45);
/// The time for which a job waits silently, because the previous one may only be deleting its files.
const CLEANUP_PATIENCE: Duration = Duration::from_secs(1);
/// The silence of a job after which its result is looked for.
const RESULT_POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A machine runs one job at a time.
pub static RUNNING: Mutex<()> = Mutex::const_new(());

/// Checks that this machine has the space for a job.
pub fn check_space() -> Result {
    let has_space = disk_budget()? >= MIN_BUDGET_BYTES;
    has_space
        .then_some(())
        .ok_or_else(|| Error::new(Code::NoSpace, "the disk is too full; free space with proactl disk prune"))
}

/// Starts a job here, or forwards it. `object` is `REPOSITORY/SOURCE` for a build, and empty for a load.
pub async fn start(
    host: &Arc<Host>,
    user: &Principal,
    object: &str,
    mut request: Request<Incoming>,
) -> Result<Response<Body>> {
    let (name, source) = object.split_once('/').unzip();
    let (name, mut source) = (name.map(repository), source.map(str::parse::<Digest>).transpose()?);
    let project = super::access::project_of(user, request.uri().query())?;
    source = source.map(|it| project.as_ref().map_or(it.clone(), |project| own_source(project, &it)));
    if request.headers_mut().insert(CHOSEN_HEADER, HeaderValue::from_static("1")).is_none()
        && let Some(endpoint) = choose(host, name.as_deref().unwrap_or_default()).await?
    {
        return peers::forward(host, &endpoint, user, request.map(wire::relay)).await;
    }
    let confinement = match project {
        Some(project) => Some(super::access::confine(host, project).await?),
        None => None,
    };
    let ((client, response), host) = (proa_machine_host::serve::frames(), Arc::clone(host));
    tokio::spawn(async move {
        let mut input = request.into_body();
        let result =
            Box::pin(produce(&host, (name, source), confinement.as_ref(), &mut input, &client)).await;
        let frames = match result.and_then(|products| Ok(serde_json::to_vec(&products)?)) {
            Ok(json) => [Frame::Stdout(json), Frame::Exit(0)],
            Err(error) if error.message.is_empty() => [Frame::Stdout(Vec::new()), Frame::Exit(1)],
            Err(error) => [Frame::Stderr(format!("{error}\n").into_bytes()), Frame::Exit(1)],
        };
        for frame in frames {
            let _ = client.send(frame).await;
        }
        // Closing with unread input would reset the connection, and the client could lose the last frames.
        while let Ok(Some(_)) = wire::chunk(&mut input).await {}
    });
    Ok(response)
}

/// The endpoint of the first machine that can build; `None` for this one.
async fn choose(host: &Host, repository: &str) -> Result<Option<String>> {
    // A machine that has just joined or been updated may not be in the cached list yet.
    if peers::machines(host).await?.len() > 1 && host.tls.is_none() {
        return Err(Error::new(
            Code::Conflict,
            "machines exchange images only in an authenticated cluster; run proactl auth enable",
        ));
    }
    let (machines, mut failure) = (
        super::machines(host).await?,
        Error::from("no machine that may build is up; see the metadata builder"),
    );
    for machine in machines.for_build(repository).into_iter().take(proa_image_model::MAX_CANDIDATES) {
        match probe(peers::call(host, machine, routes::BUILDER, "", &())).await {
            Ok(()) => return Ok((machine.id != machine_id()).then(|| machine.endpoint())),
            Err(error) => failure = error,
        }
    }
    Err(failure)
}

async fn produce(
    host: &Host,
    (name, source): (Option<String>, Option<Digest>),
    confinement: Option<&Confinement>,
    input: &mut Incoming,
    client: &Sender<Frame>,
) -> Result<Vec<Product>> {
    let say = |text: String| client.send(Frame::Stderr(format!("{text}\n").into_bytes()));
    let hostname = system::read("/proc/sys/kernel/hostname");
    let running = match timeout(CLEANUP_PATIENCE, RUNNING.lock()).await {
        Ok(running) => running,
        Err(_) => {
            say(format!("waiting for another build on {}", hostname.trim()))
                .await
                .map(|()| RUNNING.lock())?
                .await
        }
    };
    say(format!("using machine {}", hostname.trim())).await?;
    let result = tokio::select! { result = run(host, confinement, input, client) => result, () = client.closed() => Err("canceled".into()) };
    if result.is_err() {
        // It has usually ended by itself.
        let _ = systemctl(&format!("stop {UNIT}")).await;
    }
    let (products, end) = result?;
    // The deletion of a large context takes seconds, in which the image can be deployed.
    tokio::spawn(async move {
        end.await;
        drop(running);
    });
    for Product { id, names, size_bytes } in &products {
        let add = |images: &mut Images| {
            let image = images.entry(id.clone()).or_default();
            image.repository =
                name.clone().unwrap_or_else(|| repository(names.first().map_or("", String::as_str)));
            (image.size_bytes, image.used_unix_s) = (*size_bytes, now_unix_s());
            image.holders.insert(machine_id());
            image.projects.extend(confinement.map(|it| it.project.clone()));
        };
        super::update(host, add).await?;
        // A machine that has just died counts as alive until its lease expires.
        let deadline = Instant::now() + COPY_PATIENCE;
        while let Err(error) = super::replicate(host, id).await {
            if Instant::now() > deadline || error.code == Code::NoSpace {
                return Err(error);
            }
            say(format!("{error}; retrying")).await?;
            tokio::time::sleep(COPY_PATIENCE / 6).await;
        }
        // Only an image that is safe may be reused or deployed by its name.
        super::update(host, |images| claim(images, id, source.as_ref(), names)).await?;
    }
    Ok(products)
}

/// Returns the job's products as soon as it has them, and the future of its unit's end.
async fn run(
    host: &Host,
    confinement: Option<&Confinement>,
    input: &mut Incoming,
    client: &Sender<Frame>,
) -> Result<(Vec<Product>, impl Future<Output = ()> + use<>)> {
    system::remove(RESULT_FILE).await?;
    let (timeout_s, memory) = (host.work.build_timeout.as_secs(), system::read("/proc/meminfo"));
    let available_bytes =
        system::meminfo_bytes(&memory, "MemAvailable:").ok_or("cannot read /proc/meminfo")?;
    let mut command =
        system::command(&["systemd-run", "--quiet", "--wait", "--pipe", "--collect", "--unit", UNIT]);
    let properties = PROPERTIES.split_whitespace().map(str::to_owned).chain([
        format!("MemoryMax={}", memory_budget_bytes(available_bytes)),
        format!("RuntimeMaxSec={}", timeout_s + 60),
        "ExecStopPost=-/usr/bin/fleet-container build-cleanup".to_owned(),
    ]);
    let further = confinement.iter().flat_map(|_| CONFINED_PROPERTIES.split(' ').map(str::to_owned));
    command.args(properties.chain(further).map(|it| format!("--property={it}")));
    command.args(["fleet-container", "build", &timeout_s.to_string()]);
    if let Some(Confinement { project, images }) = confinement {
        command.arg(project.as_str()).args(images.iter().map(Digest::as_str));
    }
    let (reader, writer) = std::io::pipe()?;
    let mut child = command
        .stdin(Stdio::piped())
        .stdout(writer.try_clone()?)
        .stderr(writer)
        .spawn()
        .about("systemd-run")?;
    drop(command);
    let (mut stdin, mut output) =
        (child.stdin.take().expect("it is piped"), pipe::Receiver::from_owned_fd(OwnedFd::from(reader))?);
    let upload = async move {
        // If the job has stopped reading, its output says why.
        while let Some(bytes) = wire::chunk(input).await?
            && stdin.write_all(&bytes).await.is_ok()
        {}
        drop(stdin);
        std::future::pending().await
    };
    let relay = async {
        let mut chunk = vec![0; 32 << 10];
        loop {
            match timeout(RESULT_POLL_INTERVAL, output.read(&mut chunk)).await.ok().transpose()? {
                Some(0) => return Result::Ok(child.wait().await?.code()),
                Some(length) => client.send(Frame::Stderr(chunk[..length].to_vec())).await?,
                None if system::load::<Vec<Product>>(RESULT_FILE).is_some() => return Ok(Some(0)),
                None => {}
            }
        }
    };
    let status = tokio::select! { result = upload => result, result = relay => result }?;
    // With status 1, the job has printed the reason.
    let failure = if status == Some(1) { "" } else { "the build was killed; it may have run out of memory" };
    let end = async move {
        let _ = tokio::io::copy(&mut output, &mut tokio::io::sink()).await;
        let _ = child.wait().await;
    };
    Ok((system::load(RESULT_FILE).ok_or(failure)?, end))
}
