//! The engine's program, its folders, and how it is started.

use std::{
    env,
    ffi::OsStr,
    fs,
    os::unix::process::CommandExt,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    sync::OnceLock,
};

use proa_podman_model::cleanup;

use crate::Error;

/// The program.
pub const PODMAN: &str = "podman";

/// Where images and containers are.
pub const STORAGE: &str = "/var/lib/containers/storage";

/// The registry logins that fleetd writes for paths, in `_cluster`, and for projects.
const LOGINS: &str = "/run/fleet/logins";
static PROJECT: OnceLock<String> = OnceLock::new();

/// Gives all further commands of this process the registry logins of a project.
pub fn use_logins_of(project: &str) {
    PROJECT.get_or_init(|| project.to_owned());
}

/// Gives one command the registry logins of a project. podman still prefers those of `podman login`.
pub fn add_logins(command: &mut Command, project: Option<&str>) {
    let mut directories = project.into_iter().chain(["_cluster"]).map(|it| Path::new(LOGINS).join(it));
    command.envs(directories.find(|it| it.exists()).map(|it| ("XDG_CONFIG_HOME", it)));
}

/// The engine with its surroundings; the caller adds the words.
pub fn podman() -> Command {
    let mut command = Command::new(PODMAN);
    // systemd gives services none, and who is logged in at a registry stands there.
    if env::var_os("HOME").is_none() {
        command.env("HOME", "/root");
    }
    // By this the engine knows that it need not find a cgroup for the monitor.
    if env::var_os("INVOCATION_ID").is_none() {
        command.env("INVOCATION_ID", "0");
    }
    add_logins(&mut command, PROJECT.get().map(String::as_str));
    command
}

/// Becomes the engine.
pub fn become_podman(words: &[String]) -> Error {
    let source = podman().args(words).exec();
    Error::Start { program: PODMAN, source }
}

/// Runs the engine and tells whether it succeeded, with what it printed.
pub fn ask(words: &[&str]) -> Result<Option<String>, Error> {
    let output = podman().args(words).output();
    let output = output.map_err(|source| Error::Start { program: PODMAN, source })?;
    Ok(output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned()))
}

/// Runs podman and returns its trimmed output. Its errors go to standard error.
pub fn output(words: &[impl AsRef<OsStr>]) -> Result<String, Error> {
    let output = podman().args(words).stderr(Stdio::inherit()).output();
    let output = output.map_err(|source| Error::Start { program: PODMAN, source })?;
    let text = String::from_utf8_lossy(&output.stdout).trim().to_owned();
    if output.status.success() { Ok(text) } else { Err(Error::Podman(output.status)) }
}

/// The description of a container; null if there is no such container.
pub fn inspect(name: &str) -> Result<serde_json::Value, Error> {
    let text = ask(&["container", "inspect", "--", name])?.unwrap_or_default();
    Ok(proa_podman_model::store::records(&text).pop().unwrap_or_default())
}

/// The ID of an inspected container.
pub fn id(container: &serde_json::Value) -> &str {
    container["Id"].as_str().unwrap_or_default()
}

/// A container's directory, which podman removes along with it.
pub fn directory(id: &str) -> PathBuf {
    Path::new(STORAGE).join("overlay-containers").join(id).join("userdata")
}

/// Whether `name` matches a container other than `id`.
pub fn has_other_container(name: &str, id: &str) -> bool {
    let mut containers = records("overlay-containers", "containers.json");
    containers.retain(|container| container["id"] != id);
    proa_podman_model::store::has_container(&containers, name)
}

/// Removes the image of this record unless a container uses it. Returns whether it did.
pub fn remove_image(image: &serde_json::Value) -> bool {
    let id = image["id"].as_str().unwrap_or_default();
    if cleanup::is_in_use(&records("overlay-containers", "containers.json"), id) {
        return false;
    }
    // `--force` would also remove a container created meanwhile. Without it podman refuses the id
    // of an image that has several names, and removes the image with the last of them.
    let names = image["names"].as_array().into_iter().flatten().filter_map(serde_json::Value::as_str);
    let targets: Vec<&str> = names.skip(1).chain([id]).collect();
    targets.iter().all(|target| matches!(ask(&["image", "rm", "--no-prune", "--", target]), Ok(Some(_))))
}

/// The records of the containers that outlive their process: those started without `--rm`.
pub fn persistent_containers() -> Vec<serde_json::Value> {
    let file = Path::new(STORAGE).join("overlay-containers/containers.json");
    proa_podman_model::store::records(&fs::read_to_string(file).unwrap_or_default())
}

/// The records of the engine's storage in `folder/name` and its `volatile-` twin.
pub fn records(folder: &str, name: &str) -> Vec<serde_json::Value> {
    let file = |name: &str| -> PathBuf { Path::new(STORAGE).join(folder).join(name) };
    let read = |path: PathBuf| fs::read_to_string(path).unwrap_or_default();
    let twin = format!("volatile-{name}");
    [name, &twin].into_iter().flat_map(|name| proa_podman_model::store::records(&read(file(name)))).collect()
}

/// [`podman`], without access to the unit's notification socket.
pub fn command() -> Command {
    let mut command = podman();
    command.env_remove("NOTIFY_SOCKET");
    command
}

/// Runs podman, and returns its output or its message. Removals may use the disk's reserved space.
pub fn run(arguments: &[&str]) -> Result<Vec<u8>, Error> {
    crate::admit(&arguments.iter().map(|word| (*word).to_owned()).collect::<Vec<_>>());
    Ok(proa_system::command::output(podman().args(arguments), proa_system::command::WORK_TIMEOUT)?)
}

/// The records of all images.
pub fn images() -> Vec<serde_json::Value> {
    records("overlay-images", "images.json")
}
