//! The build or load of an image, as the main process of a unit with resource limits.
//!
//! Standard input has the job. Standard output goes only to the client, never to the journal.

use std::fs::{self, File};
use std::io::{self, BufRead, Read};
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};
use std::{env, process, thread};

use proa_fleet_model::images::{Chain, Digest, canonical_name, id_of};
use proa_fleet_model::runtime::image::configuration_path;
use proa_image_model::job::{Build, CACHE_LABEL, Job, MAX_JOB_BYTES, Product, disk_budget_bytes};
pub use proa_image_model::tenancy::Confinement;
use proa_podman_executor::podman;
use proa_volume_model::inventory::size;

use super::blobs::{self, Scratch};
use crate::sandbox::{self, Sandbox};
use crate::{Error, files};

/// The file that has the [`Product`]s after a successful job.
pub const RESULT_FILE: &str = "/run/proa/build-result.json";
/// A step writes a few tens of megabytes in this time. A single larger allocation is bounded by the file size limit.
const WATCH_INTERVAL: Duration = Duration::from_millis(20);
/// The inodes that services keep.
const MIN_FREE_INODES: u64 = 10_000;

/// The bytes that a job may still write.
///
/// # Errors
/// The file system's.
pub fn disk_budget() -> Result<u64, Error> {
    let usage = proa_base::disk::usage("/var/lib".as_ref()).map_err(Error::file("measure", "/var"))?;
    let has_inodes = usage.free_inodes.is_none_or(|free| free > MIN_FREE_INODES);
    Ok(if has_inodes { disk_budget_bytes(usage.size_bytes, usage.available_bytes) } else { 0 })
}

/// Runs the job, and writes [`RESULT_FILE`].
///
/// # Errors
/// The job's. At a limit, the process exits with a message.
pub fn run(timeout: Duration, confinement: Option<&Confinement>) -> Result<(), Error> {
    let secrets = env::var_os("RUNTIME_DIRECTORY")
        .ok_or_else(|| Error::Image("expected to be run by proad; use fleetctl up".into()))?;
    let own = files::read_trimmed("/proc/self/cgroup")?;
    let cgroup = own
        .lines()
        .find_map(|it| it.strip_prefix("0::"))
        .unwrap_or_default()
        .trim_end_matches("/main")
        .to_owned();
    let (scratch, directory) = (Scratch::new()?, PathBuf::from(format!("/sys/fs/cgroup{cgroup}")));
    let watched = directory.clone();
    thread::spawn(move || watch(&watched, timeout));
    let (mut input, mut line) = (io::stdin().lock(), Vec::new());
    (&mut input).take(MAX_JOB_BYTES).read_until(b'\n', &mut line).map_err(Error::io("read the request"))?;
    // serde's message could quote a secret.
    let job = serde_json::from_slice(&line)
        .map_err(|_| Error::Image("invalid request; use the fleetctl of the machines' release".into()))?;
    let products = match (job, confinement) {
        (Job::Build(job), None) => {
            build(&job, input, (&scratch.0, secrets.as_ref()), &cgroup, None).map(|it| vec![it])
        }
        (Job::Build(job), Some(confinement)) => {
            confinement.check(&job).map_err(Error::Image)?;
            let job = Build { project: Some(confinement.project.clone()), ..job };
            let sandbox = Sandbox::open(&confinement.project, secrets.as_ref())?;
            let product = build(&job, input, (&sandbox.work(), secrets.as_ref()), &cgroup, Some(&sandbox));
            sandbox.close().and(product).map(|it| vec![it])
        }
        (Job::Load(name), None) => load(name, input, &scratch.0, secrets.as_ref()),
        (Job::Load(_), Some(_)) => {
            Err(Error::Image("permission denied: only an operator can load an image".into()))
        }
    };
    let products = products.map_err(|error| memory_error(&directory).unwrap_or(error))?;
    files::write(RESULT_FILE.as_ref(), &serde_json::json!(products).to_string())
}

/// Removes what a job that was killed has left behind.
///
/// # Errors
/// The file system's, or podman's.
pub fn clean_up() -> Result<(), Error> {
    Scratch::remove_abandoned()?;
    sandbox::clean_up(u64::MAX)?;
    Ok(proa_podman_executor::remove_build_containers()?)
}

fn watch(cgroup: &Path, timeout: Duration) {
    let started = Instant::now();
    let reason = loop {
        if started.elapsed() > timeout {
            break format!(
                "timed out after {} s; raise proad.build-timeout if it needs longer",
                timeout.as_secs()
            );
        }
        if disk_budget().is_ok_and(|bytes| bytes == 0) {
            break "the disk is too full, and the rest of it is kept for services; free space with proactl disk prune".to_owned();
        }
        thread::sleep(WATCH_INTERVAL);
    };
    // The steps stop at once. systemd kills the other processes when this one has exited.
    let _ = fs::write(cgroup.join("steps/cgroup.kill"), "1");
    eprintln!("stopped: {reason}");
    process::exit(1);
}

fn memory_error(cgroup: &Path) -> Option<Error> {
    files::read_trimmed(cgroup.join("memory.events"))
        .ok()?
        .lines()
        .find(|it| it.starts_with("oom_kill ") && *it != "oom_kill 0")?;
    let limit = size(files::read_trimmed(cgroup.join("memory.max")).ok()?.parse().ok());
    Some(Error::Image(format!(
        "out of memory: the limit is {limit}; give a larger machine the metadata builder=true"
    )))
}

/// The limits of this process as options. podman's defaults are higher, which needs a capability.
fn inherited_limits() -> Vec<String> {
    let option = |(name, resource)| {
        let mut limit = libc::rlimit { rlim_cur: 0, rlim_max: 0 };
        // SAFETY: the pointer is to a live rlimit.
        unsafe { libc::getrlimit(resource, &raw mut limit) };
        format!("--ulimit={name}={0}:{0}", limit.rlim_max.cast_signed())
    };
    [("nofile", libc::RLIMIT_NOFILE), ("nproc", libc::RLIMIT_NPROC)].map(option).into()
}

fn build(
    job: &Build,
    contexts: impl Read,
    (work, secrets): (&Path, &Path),
    cgroup: &str,
    sandbox: Option<&Sandbox>,
) -> Result<Product, Error> {
    let path = |name: &str| work.join(name).display().to_string();
    job.project.iter().for_each(|it| podman::use_logins_of(it.as_str()));
    unpack(contexts, &work.join("contexts")).map_err(Error::io("receive the build context"))?;
    // A link would make a directory of the machine the context.
    if !(0..=job.contexts.len())
        .all(|it| work.join(format!("contexts/{it}")).symlink_metadata().is_ok_and(|it| it.is_dir()))
    {
        return Err(Error::Image("invalid build context: expected a directory".into()));
    }
    files::write(&work.join("Dockerfile"), &job.dockerfile)?;
    // Docker's format has HEALTHCHECK and SHELL. The client has applied .dockerignore.
    let fixed = "build --format=docker --layers --force-rm --http-proxy=false --ignorefile=/dev/null";
    let mut arguments = Vec::from_iter(
        fixed.split(' ').map(str::to_owned).chain(job.options.clone()).chain(inherited_limits()),
    );
    arguments.extend([
        format!("--ulimit=fsize={0}:{0}", disk_budget()?.max(1)),
        format!("--layer-label={CACHE_LABEL}=true"),
        format!("--cgroup-parent={cgroup}/steps"),
        format!("--file={}", path("Dockerfile")),
        format!("--iidfile={}", path("id")),
    ]);
    for (index, name) in (1..).zip(&job.contexts) {
        arguments.push(format!("--build-context={name}={}", path(&format!("contexts/{index}"))));
    }
    for (name, reference) in &job.images {
        if let Some(id) = id_of(reference) {
            super::import(&id, reference)?;
            sandbox.map_or(Ok(()), |it| it.add_image(&id, reference))?;
        }
        arguments.push(format!("--build-context={name}=container-image://{reference}"));
    }
    for (index, (id, value)) in job.secrets.iter().enumerate() {
        let file = secrets.join(index.to_string());
        fs::write(&file, &value.0).map_err(Error::file("write", &file))?;
        arguments.push(format!("--secret=id={id},src={}", file.display()));
    }
    arguments.push(path("contexts/0"));
    let is_built = match sandbox {
        Some(sandbox) => sandbox.build(&arguments)?,
        None => proa_podman_executor::bring(&arguments, false)?.success(),
    };
    if !is_built {
        return Err(Error::Image("the build failed".into()));
    }
    let id = files::read_trimmed(path("id"))?.parse().map_err(|error| Error::invalid(path("id"), error))?;
    match sandbox {
        Some(it) => store(id, Vec::new(), (&it.root(), &it.options().each_ref().map(String::as_str))),
        None => store(id, Vec::new(), (proa_podman_executor::STORAGE.as_ref(), &[])),
    }
}

fn unpack(compressed: impl Read, directory: &Path) -> io::Result<()> {
    let mut archive = tar::Archive::new(flate2::read::GzDecoder::new(compressed));
    archive.set_preserve_permissions(true);
    archive.unpack(directory)?;
    // Only gzip's trailer proves that the upload was complete.
    io::copy(&mut archive.into_inner(), &mut io::sink()).map(drop)
}

/// Loads into a temporary storage, so that the archive's names do not replace those of this machine's images.
fn load(
    name: Option<String>,
    mut archive: impl Read,
    work: &Path,
    runtime: &Path,
) -> Result<Vec<Product>, Error> {
    let (file, root) = (work.join("archive"), work.join("storage"));
    File::create(&file)
        .and_then(|mut it| io::copy(&mut archive, &mut it))
        .map_err(Error::io("receive the archive"))?;
    let options =
        [("root", root.clone()), ("runroot", runtime.join("storage")), ("tmpdir", runtime.join("tmp"))];
    let options = options.map(|(name, path)| format!("--{name}={}", path.display()));
    let storage = options.each_ref().map(String::as_str);
    let output = podman::command().args(storage).args(["load", "--quiet", "--input"]).arg(&file).output();
    if !output.map_err(Error::io("start podman"))?.status.success() {
        return Err(Error::Image("expected a complete archive from docker save, or an OCI archive".into()));
    }
    files::remove(&file)?;
    let images =
        proa_podman_model::store::records(&files::read_trimmed(root.join("overlay-images/images.json"))?);
    if name.is_some() && images.len() != 1 {
        return Err(Error::Image(format!(
            "--tag needs an archive with one image, but it has {}",
            images.len()
        )));
    }
    let product = |image: &serde_json::Value| {
        let own = image["names"].as_array().into_iter().flatten().filter_map(|it| it.as_str());
        let names = Vec::from_iter(
            name.as_deref().into_iter().chain(own.filter(|_| name.is_none())).map(canonical_name),
        );
        if names.is_empty() {
            return Err(Error::Image("the archive does not name its image; specify --tag NAME".into()));
        }
        let id =
            image["id"].as_str().unwrap_or_default().parse().map_err(|error| Error::invalid(&root, error))?;
        store(id, names, (&root, &storage))
    };
    images.iter().map(product).collect()
}

/// Copies an image to the blobs, from the storage with this directory and these options.
fn store(id: Digest, names: Vec<String>, (directory, options): (&Path, &[&str])) -> Result<Product, Error> {
    let (path, mut chain) = (directory.join(configuration_path(id.as_str())), Chain::default());
    let configuration = fs::read(&path).map_err(Error::file("read", &path))?;
    chain.push(&configuration).map_err(Error::Image)?;
    blobs::mark(&id)?;
    blobs::write(&configuration)?;
    super::export(&chain, options)?;
    let size_bytes = chain.blobs().filter_map(|it| blobs::path(it).metadata().ok()).map(|it| it.len()).sum();
    Ok(Product { id, names, size_bytes })
}
