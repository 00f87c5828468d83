//! The sources of a container's mounts. The volume executor provides those that hold data.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use proa_fleet_model::runtime::arguments::mount_option;
use proa_fleet_model::service::container::{
    Confidential, Instance, Mount, MountSource, STATUS_STARTING, STATUS_WAITING, SecretBytes, ShippedFile,
};
use proa_fleet_model::service::{container_unit, volumes::image};
use proa_volume_executor::{Claim, binds, prepare, trash};
use proa_volume_model::{seed::subtree, source};

use crate::replica::{self, Replica, set_status};
use crate::{Error, files};

/// The first pause is short, because the lock of an operation that has just ended goes at once.
const RETRY_INTERVALS: std::ops::Range<Duration> = Duration::from_millis(100)..Duration::from_secs(5);

/// Waits for the source of each mount. Returns podman's options, and the claims to hold while the container runs.
pub fn prepare(
    replica: &Replica,
    confidential: &Confidential,
    image_volumes: &[String],
) -> Result<(Vec<String>, Vec<Claim>), Error> {
    let (implicit, mut reported, mut pause) =
        (implicit_mounts(&replica.instance, image_volumes), String::new(), RETRY_INTERVALS.start);
    loop {
        match attempt(replica, confidential, &implicit) {
            Err(Error::Volume(error)) if error.is_temporary() => {
                let status = format!("{STATUS_WAITING}{error}");
                if status != reported {
                    eprintln!("{status}");
                    set_status(&status);
                }
                std::thread::sleep(pause);
                (reported, pause) = (status, RETRY_INTERVALS.end.min(2 * pause));
            }
            result => return result.inspect(|_| set_status(STATUS_STARTING)),
        }
    }
}

/// The image's volumes that the unit of an earlier release does not mount. They are kept if it is pinned anyway.
fn implicit_mounts(
    Instance { stack, service, container, job, .. }: &Instance,
    declared: &[String],
) -> Vec<Mount> {
    let paths = image::unmounted(container, declared).into_iter();
    if container.writes_data() && !job {
        return paths.map(|path| image::mount(stack, service, path)).collect();
    }
    for path in paths {
        eprintln!(
            "warning: the image's volume {path} is deleted when the container exits; mount a named volume there to keep its data"
        );
    }
    Vec::new()
}

/// `docker.service` waits for the directory of the other volumes.
fn path_on_disk(mount: &Mount) -> Option<PathBuf> {
    match &mount.source {
        MountSource::Host { path, .. } => Some(path.into()),
        MountSource::Volume { create, .. } => {
            create.iter().flatten().find_map(|it| Some(it.strip_prefix("--opt=device=")?.into()))
        }
        MountSource::Shipped(_) | MountSource::Secret(..) => None,
    }
}

fn attempt(
    replica: &Replica,
    confidential: &Confidential,
    implicit: &[Mount],
) -> Result<(Vec<String>, Vec<Claim>), Error> {
    let (stack, mounts) = (replica.instance.stack.as_str(), &replica.instance.container.mounts);
    let (directory, mut options, mut claims) = (replica::directory(&replica.unit), Vec::new(), Vec::new());
    binds::release(replica.unit.as_str())?;
    prepare::disks(mounts.iter().filter_map(path_on_disk).collect())?;
    for (index, mount) in mounts.iter().chain(implicit).enumerate() {
        let copy = PathBuf::from(format!("mount-{index}"));
        let source = match &mount.source {
            MountSource::Volume { name, create } => {
                let image_path = (index >= mounts.len()).then_some(mount.target.as_str());
                if replica.instance.confined && create.is_some() {
                    prepare::check_owner(stack, name)?;
                }
                claims.push(prepare::volume(stack, name, create.as_deref(), image_path)?);
                warn_of_missing_subpath(name, &mount.options);
                name.into()
            }
            MountSource::Host { path, .. } if source::is_optional(path) && !Path::new(path).exists() => {
                eprintln!("warning: {path} does not exist on this machine and is not mounted");
                continue;
            }
            MountSource::Host { path, create, seed } => {
                if !create {
                    fs::metadata(path).map_err(Error::file("mount", path))?;
                }
                if seed.is_some()
                    || (source::is_data_directory(path, &mount.options) && !source::is_system(path))
                {
                    let seed = seed.as_ref().map(|root| subtree(&confidential.files, root));
                    claims.push(prepare::directory(stack, path, &seed.unwrap_or_default())?);
                } else {
                    prepare::mount_point(path)?;
                }
                path.into()
            }
            MountSource::Shipped(root) => {
                let tree = subtree(&confidential.files, root);
                if tree.is_empty() {
                    return Err(Error::invalid(root, "it is not among the service's files"));
                }
                tree.iter()
                    .try_for_each(|(path, file)| files::install(&directory, &copy.join(path), file))?;
                directory.join(copy)
            }
            MountSource::Secret(name, permissions) => {
                let path = replica.secret_path(name.as_str());
                let content = Some(SecretBytes(fs::read(&path).map_err(Error::file("read secret", &path))?));
                files::install(&directory, &copy, &ShippedFile { content, permissions: *permissions })?;
                directory.join(copy)
            }
        };
        // podman has subpaths only for volumes.
        if let Some(file) = mount.data_file() {
            let kept = mount.options.iter().filter(|it| !it.starts_with("subpath=")).cloned().collect();
            options.push(mount_option(
                &protect(replica, source.join(file), mount)?,
                &Mount { options: kept, ..mount.clone() },
            ));
            continue;
        }
        let option = mount_option(&protect(replica, source.clone(), mount)?, mount);
        if mount.options.iter().any(|option| option == "nocopy") && !option.contains("nocopy") {
            eprintln!("warning: nocopy has no effect on {}, which has a subpath or a colon", mount.target);
        }
        if !option.contains("subpath=") {
            let hidden = trash::inside(&source.to_string_lossy());
            options.extend(
                hidden.iter().map(|name| format!("--tmpfs={}/{name}:notmpcopyup,size=4k", mount.target)),
            );
        }
        options.push(option);
    }
    Ok((options, claims))
}

/// The source for podman. A path in a stack's directory may lie in another container's mount.
fn protect(replica: &Replica, source: PathBuf, mount: &Mount) -> Result<String, Error> {
    let propagates = mount.options.iter().any(|it| it.ends_with("shared") || it.ends_with("slave"));
    let below =
        source.strip_prefix(source::STACKS_DIRECTORY).ok().filter(|it| it.iter().count() > 1 && !propagates);
    let bound = below.map(|it| binds::create(replica.unit.as_str(), source::STACKS_DIRECTORY.as_ref(), it));
    Ok(bound.transpose()?.unwrap_or(source).display().to_string())
}

/// podman's error names neither the volume nor the path. This is only a warning, because a volume on
/// another file system looks empty until podman mounts it.
fn warn_of_missing_subpath(name: &str, options: &[String]) {
    for subpath in options.iter().filter_map(|option| option.strip_prefix("subpath=")) {
        if !prepare::has_subpath(name, subpath) {
            eprintln!(
                "warning: subpath {subpath} was not found in volume {name}; it must exist before the container starts"
            );
        }
    }
}

/// Moves the volume or data directory that a unit names to the trash. It may be absent.
///
/// # Errors
/// If a container uses the volume, or the directory does not belong to a stack.
pub fn remove_volume(unit_file: &Path) -> Result<(), Error> {
    let source = container_unit::volume(&replica::read_unit(unit_file)?)
        .map_err(|_| Error::invalid(unit_file, "expected a unit that names a volume"))?;
    Ok(trash::delete(&source)?)
}
