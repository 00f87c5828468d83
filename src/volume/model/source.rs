//! Sources: the name of a volume, or the absolute path of a directory.

use std::path::{Component, Path, PathBuf};

use data_encoding::HEXLOWER;
use sha1::{Digest, Sha1};

/// The parent of each stack's data directories, for bind mounts with a relative source.
pub const STACKS_DIRECTORY: &str = "/var/lib/proa/stacks";
/// Trees that belong to the operating system or are lost at reboot. They hold no service's data.
const SYSTEM_TREES: &str = "/bin /dev /lib /lib64 /proc /run /sbin /sys /tmp /usr /var/run /var/log/journal /var/lib/docker/containers /etc/ssl/certs";
/// Likewise, but a path below one of these may be a data directory.
const SYSTEM_PATHS: &str = "/ /etc /etc/group /etc/hostname /etc/hosts /etc/localtime /etc/machine-id /etc/os-release \
    /etc/passwd /etc/resolv.conf /etc/timezone /var/lib/docker /var/lib/docker/volumes /var/log";
/// Directories whose content is expected to disappear.
const TEMPORARY: [&str; 8] = ["/dev", "/proc", "/run", "/sys", "/tmp", "/var/lock", "/var/run", "/var/tmp"];

/// A hash for file names and change detection.
pub fn fingerprint(bytes: &[u8]) -> String {
    HEXLOWER.encode(&Sha1::digest(bytes))
}

/// Whether these options of `podman volume create` describe an NFS mount, which has no data on the machine.
pub fn is_nfs(create_options: &[String]) -> bool {
    create_options.iter().any(|option| matches!(option.as_str(), "--opt=type=nfs" | "--opt=type=nfs4"))
}

/// Whether Compose files commonly mount this part of a general-purpose distribution. An empty directory
/// cannot stand in for it, and containers work without it.
pub fn is_optional(path: &str) -> bool {
    let optional = ["/etc/localtime", "/etc/timezone", "/lib/modules", "/usr/lib/modules", "/usr/src"];
    optional.contains(&path.trim_end_matches('/'))
}

/// Whether a bind mount of this directory holds data that must not disappear.
pub fn is_data_directory(path: &str, options: &[String]) -> bool {
    let path = Path::new(path);
    let is_writable = !options.iter().any(|option| option == "ro");
    path.starts_with(STACKS_DIRECTORY) || (is_writable && !TEMPORARY.iter().any(|top| path.starts_with(top)))
}

/// Whether a relative path cannot leave its base directory, symbolic links aside.
pub fn stays_inside(path: &Path) -> bool {
    path.components().all(|part| matches!(part, Component::Normal(_)))
}

/// Whether the path is strictly below [`STACKS_DIRECTORY`].
pub fn is_removable(path: &str) -> bool {
    Path::new(path)
        .strip_prefix(STACKS_DIRECTORY)
        .is_ok_and(|rest| rest.file_name().is_some() && stays_inside(rest))
}

/// An injective encoding of an absolute path for use in a volume name or file name.
pub fn escape(path: &str) -> String {
    let bytes = path.bytes().skip(1).map(|byte| match byte {
        b'/' => "-".to_owned(),
        _ if byte.is_ascii_alphanumeric() || byte == b'.' => char::from(byte).to_string(),
        _ => format!("_{byte:02x}"),
    });
    bytes.collect()
}

/// The name of the anonymous or image volume at `target`. `service` is its name in the Compose file.
pub fn implicit_name(stack: &str, service: &str, target: &str) -> String {
    format!("{stack}_{service}_{}", escape(target))
}

/// Whether a path belongs to the operating system, or is lost at a reboot.
pub fn is_system(path: &str) -> bool {
    path.ends_with(".sock")
        || SYSTEM_PATHS.split(' ').any(|system| system == path)
        || SYSTEM_TREES.split(' ').any(|tree| contains(tree, path))
}

/// The other path of a directory that `/init` mounts from `/var`.
pub fn alias(path: &Path) -> Option<PathBuf> {
    let (root, relative) = path
        .strip_prefix("/var")
        .map(|it| ("/", it))
        .or(path.strip_prefix("/").map(|it| ("/var", it)))
        .ok()?;
    let is_shared = ["home", "opt", "root", "srv"].iter().any(|top| relative.starts_with(top));
    is_shared.then(|| Path::new(root).join(relative))
}

/// Whether `inner` is `outer` or lies in it.
pub fn contains(outer: &str, inner: &str) -> bool {
    let rest = inner.strip_prefix(outer.trim_end_matches('/'));
    !outer.is_empty() && rest.is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}

/// Whether two sources have files in common.
pub fn overlap(one: &str, other: &str) -> bool {
    contains(one, other) || contains(other, one)
}

/// Whether a source is a path that no stack owns.
pub fn is_host_path(source: &str) -> bool {
    source.starts_with('/') && !contains(STACKS_DIRECTORY, source)
}

/// Whether podman generated a volume's name for one container.
pub fn is_generated(source: &str) -> bool {
    source.len() == 64 && source.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// The ID of a stack's volume. A path identifies data only within its stack.
pub fn id(stack: &str, source: &str) -> String {
    if source.starts_with('/') { format!("{stack}:{source}") } else { source.to_owned() }
}

/// The ID for `STACK:./PATH` or `STACK:../PATH`. Other names are unchanged.
pub fn expand(name: &str) -> String {
    let Some((stack, path)) = name.split_once(':').filter(|(_, path)| path.starts_with('.')) else {
        return name.trim_end_matches('/').to_owned();
    };
    let parts = path
        .split('/')
        .filter(|it| !matches!(*it, "" | "."))
        .map(|it| if it == ".." { "_parent" } else { it });
    id(stack, &[STACKS_DIRECTORY, stack].into_iter().chain(parts).collect::<Vec<_>>().join("/"))
}

/// Checks that a source may be copied, replaced and removed.
///
/// # Errors
/// It is malformed, or a part of the operating system.
pub fn check(source: &str) -> Result<(), String> {
    const RESERVED: [&str; 4] = ["/boot", "/var/lib/containers", "/var/lib/etcd", "/var/lib/proa"];
    let is_valid = match source.strip_prefix('/') {
        Some(_) if is_removable(source) => true,
        Some(rest) => {
            rest.split('/').all(|it| !matches!(it, "" | "." | ".."))
                && !is_system(source)
                && !RESERVED.iter().any(|it| overlap(it, source))
        }
        None => {
            source.starts_with(|first: char| first.is_ascii_alphanumeric())
                && source.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte))
        }
    };
    let error = || {
        format!(
            "cannot use {source:?}: expected a volume name, or an absolute path outside the system directories"
        )
    };
    is_valid.then_some(()).ok_or_else(error)
}

/// The storage behind a named volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Backing<'a> {
    /// A directory in container storage.
    Local,
    /// A bind mount of this directory.
    Directory(&'a str),
    /// This device, which is mounted only while a container runs.
    Device(&'a str),
    /// NFS or tmpfs: the machine has no data.
    None,
}

impl<'a> Backing<'a> {
    /// Interprets the options of `podman volume create`.
    pub fn of(options: Option<&'a [String]>) -> Self {
        let options = options.unwrap_or_default();
        let value = |prefix| options.iter().find_map(|it| it.strip_prefix(prefix)).unwrap_or_default();
        match value("--opt=device=") {
            _ if is_nfs(options) || value("--opt=type=") == "tmpfs" => Self::None,
            "" => Self::Local,
            path if value("--opt=o=").contains("bind") || value("--opt=type=") == "bind" => {
                Self::Directory(path.trim_end_matches('/'))
            }
            device => Self::Device(device),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_directories_of_stacks_are_removable() {
        for suffix in ["", "/", "/.", "/..", "/shop/../..", "/shop/../../key", "-other/shop"] {
            assert!(!is_removable(&format!("{STACKS_DIRECTORY}{suffix}")), "{suffix}");
        }
        assert!(is_removable(&format!("{STACKS_DIRECTORY}/shop/data")));
    }

    #[test]
    fn system_directories_are_never_replaced() {
        for source in
            ["", "/", "/var", "/etc", "/etc/", "/usr/bin", "/var/lib/proa/key", "/srv/../etc", "--all", "a/b"]
        {
            assert!(check(source).is_err(), "{source}");
        }
        assert_eq!(expand("shop:../data/"), "shop:/var/lib/proa/stacks/shop/_parent/data");
        assert_eq!(["shop_data", "/srv/my disk", "/etc/letsencrypt"].into_iter().try_for_each(check), Ok(()));
    }

    #[test]
    fn temporary_and_read_only_directories_may_disappear() {
        assert!(is_data_directory("/srv/data", &[]) && is_data_directory("/runner", &[]));
        assert!(!is_data_directory("/run/app", &[]) && !is_data_directory("/srv/data", &["ro".into()]));
    }
}
