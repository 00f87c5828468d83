//! The surroundings of a deployer's build: a network namespace like a replica's, and a storage for its project alone.
//!
//! podman itself runs in them, and not only the steps, because it fetches the URLs of `ADD` and opens the images of
//! `FROM`, which may name any path.

use std::ffi::CString;
use std::fs::{self, File};
use std::os::fd::AsFd;
use std::os::unix::{ffi::OsStrExt, process::CommandExt};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use proa_fleet_model::images::Digest;
use proa_fleet_model::service::name::Name;
use proa_network_client::client;
use proa_podman_executor::{STORAGE, podman};
use rustix::mount::{MountFlags, MountPropagationFlags, mount, mount_bind, mount_change};
use rustix::thread::{LinkNameSpaceType, UnshareFlags, move_into_link_name_space, unshare_unsafe};
use serde_json::{Value, json};

use crate::{Error, files};

/// It has a directory for each project.
const CACHES: &str = "/var/lib/containers/build-caches";
/// The name of the build in the service network. No replica has it.
const ENDPOINT: &str = "proa.build";
/// Exists in a project's directory while its files may not be on disk.
const UNFINISHED: &str = "unfinished";
const POLICY: &str = "/etc/containers/policy.json";
/// The directories with the cluster's keys and other projects' data.
const HIDDEN: [&str; 3] = ["/var/lib/proa", "/var/lib/etcd", STORAGE];

/// A project's cache, in use by one build.
pub struct Sandbox {
    project: Name,
    directory: PathBuf,
    /// The tmpfs directory of the build's unit.
    runtime: PathBuf,
}

impl Sandbox {
    /// Opens a project's cache. One that a build has not closed starts empty, because podman does not sync it.
    pub fn open(project: &Name, runtime: &Path) -> Result<Self, Error> {
        let directory = Path::new(CACHES).join(project.as_str());
        if directory.join(UNFINISHED).exists() {
            files::remove(&directory)?;
        }
        let sandbox = Self { project: project.clone(), directory, runtime: runtime.to_owned() };
        [sandbox.work(), sandbox.directory.join("tmp")]
            .iter()
            .try_for_each(|it| files::create_private_directory(it))?;
        let marker = sandbox.directory.join(UNFINISHED);
        proa_base::file::replace(&marker, b"").map_err(Error::file("write", &marker))?;
        Ok(sandbox)
    }

    /// The directory for the build's input.
    pub fn work(&self) -> PathBuf {
        self.directory.join("work")
    }

    /// podman's storage.
    pub fn root(&self) -> PathBuf {
        self.directory.join("storage")
    }

    /// podman's global options.
    pub fn options(&self) -> [String; 3] {
        [
            ("root", self.root()),
            ("runroot", self.runtime.join("storage")),
            ("tmpdir", self.runtime.join("tmp")),
        ]
        .map(|(name, path)| format!("--{name}={}", path.display()))
    }

    /// Copies an image from the machine's storage.
    pub fn add_image(&self, id: &Digest, name: &str) -> Result<(), Error> {
        let source = format!("containers-storage:[overlay@{STORAGE}+/run/containers/storage]{name}");
        let [root, runroot, tmpdir] = self.options();
        podman::run(&[&root, &runroot, &tmpdir, "pull", "--quiet", &source])?;
        Ok(podman::run(&[&root, &runroot, &tmpdir, "tag", id.as_str(), name]).map(drop)?)
    }

    /// The machine's policy for registries, without any other source of images.
    fn policy(&self) -> Result<Value, Error> {
        let machine: Value =
            serde_json::from_str(&files::read_trimmed(POLICY)?).map_err(|it| Error::invalid(POLICY, it))?;
        let mut registries = machine["transports"]["docker"].as_object().cloned().unwrap_or_default();
        registries.entry("").or_insert_with(|| machine["default"].clone());
        let own = json!({format!("[{}]", self.root().display()): [{"type": "insecureAcceptAnything"}]});
        Ok(
            json!({"default": [{"type": "reject"}], "transports": {"docker": registries, "containers-storage": own}}),
        )
    }

    /// Runs `podman build`, and returns whether it has succeeded.
    pub fn build(&self, arguments: &[String]) -> Result<bool, Error> {
        let (namespace, server) = client::attach_alone(ENDPOINT, &self.project)
            .map_err(|it| Error::Image(proa_base::cli::chain(&it)))?;
        let (policy, resolver) = (self.work().join("policy.json"), self.work().join("resolv.conf"));
        files::write(&policy, &self.policy()?.to_string())?;
        files::write(&resolver, &format!("nameserver {server}\n"))?;
        let mut command = podman::podman();
        // The steps share the namespace, unless a later option takes their network away.
        command
            .args(self.options())
            .args(&arguments[..1])
            .arg(format!("--signature-policy={}", policy.display()));
        command
            .args(arguments.iter().all(|it| it != "--network=none").then_some("--network=host"))
            .args(&arguments[1..]);
        // The cache mounts are there.
        command.env("TMPDIR", self.directory.join("tmp")).stdin(Stdio::null());
        isolate(&mut command, &namespace, &resolver).map_err(Error::io("isolate the build"))?;
        Ok(command.status().map_err(Error::io("start podman"))?.success())
    }

    /// Keeps the cache for the next build.
    pub fn close(self) -> Result<(), Error> {
        files::remove(&self.work())?;
        File::open(&self.directory)
            .and_then(|it| Ok(rustix::fs::syncfs(it)?))
            .map_err(Error::file("sync", &self.directory))?;
        files::remove(&self.directory.join(UNFINISHED))
    }
}

fn isolate(command: &mut Command, namespace: &Path, resolver: &Path) -> std::io::Result<()> {
    let (namespace, resolver) = (File::open(namespace)?, CString::new(resolver.as_os_str().as_bytes())?);
    let hidden: Vec<CString> =
        HIDDEN.into_iter().filter(|it| Path::new(it).is_dir()).map(CString::new).collect::<Result<_, _>>()?;
    let enter = move || {
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        // SAFETY: the table of file descriptors stays as it is.
        unsafe { unshare_unsafe(UnshareFlags::NEWNS) }?;
        mount_change(c"/", MountPropagationFlags::PRIVATE | MountPropagationFlags::REC)?;
        mount_bind(&resolver, c"/etc/resolv.conf")?;
        Ok(hidden.iter().try_for_each(|it| mount(c"tmpfs", it, c"tmpfs", MountFlags::RDONLY, None))?)
    };
    // SAFETY: the closure makes only system calls, and allocates nothing.
    unsafe { command.pre_exec(enter) };
    Ok(())
}

/// Leaves the service network, and removes the caches that no build has used for `age_s`, or has closed.
pub fn clean_up(age_s: u64) -> Result<(), Error> {
    client::detach(ENDPOINT).map_err(|it| Error::Image(proa_base::cli::chain(&it)))?;
    for entry in fs::read_dir(CACHES).into_iter().flatten().flatten() {
        let age = entry.metadata().and_then(|it| it.modified()).ok().and_then(|it| it.elapsed().ok());
        if age.is_some_and(|it| it.as_secs() >= age_s) || entry.path().join(UNFINISHED).exists() {
            files::remove(&entry.path())?;
        }
    }
    Ok(())
}
