//! Validates paths and adds files, directories and links to the configuration.

use crate::{Content, Entry, Kind, Result, builder::Builder, reader::Field, units};

/// The limit for all inline contents after decompression.
pub const MAX_CONTENT_BYTES: usize = proa_config::change::MAX_FILES_BYTES;

/// Directories of other systems, and Proa's equivalents.
const MOVED: [(&str, &str); 4] = [
    ("/run/systemd/system", "/etc/systemd/system"),
    ("/run/systemd/network", "/etc/systemd/network"),
    ("/lib/systemd/system", "/etc/systemd/system"),
    ("/usr/lib/systemd/system", "/etc/systemd/system"),
];
const FOREIGN_BOOT: &str = "/boot /oem /usr/share/oem";
const PROTECTED: &str = "/bin /dev /lib /lib64 /proc /sbin /sys /usr /etc/machine-id /var/lib/proa/config \
    /var/lib/proa/key /var/lib/proa/machine-id /var/lib/proa/top";
/// Paths that nothing on Proa reads.
const UNREAD: [(&str, &str); 9] = [
    ("/etc/docker/daemon.json", "use docker.registry-mirror and docker.insecure-registry"),
    ("/etc/zincati", "Proa has no Zincati; use the update settings"),
    (
        "/etc/NetworkManager /etc/netplan /etc/network /etc/sysconfig/network-scripts",
        "Proa's network files belong in /etc/systemd/network",
    ),
    ("/etc/apt /etc/yum.repos.d /etc/rpm-ostreed.conf", "Proa has no package manager"),
    ("/etc/extensions /etc/flatcar/enabled-sysext.conf", "Proa has no system extensions"),
    ("/etc/selinux", "Proa has no SELinux"),
    ("/etc/chrony.conf /etc/chrony.d /etc/ntp.conf", "set proa.ntp instead"),
    ("/etc/crontab /etc/cron.d /etc/cron.daily", "Proa has no cron; use a timer unit"),
    (
        "/etc/vconsole.conf /etc/systemd/zram-generator.conf /etc/cloud",
        "Proa lacks the program that reads it",
    ),
];

/// Whether `path` is one of the space-separated `directories`, or inside one.
fn is_below(path: &str, directories: &str) -> bool {
    directories
        .split(' ')
        .any(|it| path.strip_prefix(it).is_some_and(|rest| rest.is_empty() || rest.starts_with('/')))
}

/// Reads an absolute path and normalizes it.
pub fn absolute(field: &Field) -> Result<String> {
    match field.required()? {
        path if path.starts_with('/') => normalize(field, path),
        _ => Err(field.error("expected an absolute path")),
    }
}

/// Resolves `path` against the root directory.
pub fn normalize(field: &Field, path: &str) -> Result<String> {
    let names: Vec<&str> = path.split('/').filter(|it| !matches!(*it, "" | ".")).collect();
    if path.len() > 1024 || names.iter().any(|it| *it == ".." || it.len() > 255) {
        return Err(field.error("expected a path without .., of at most 1024 bytes and 255 for each name"));
    }
    Ok(format!("/{}", names.join("/")))
}

impl Builder<'_> {
    /// Adds the entry that `field` describes at a normalized path.
    pub fn add_entry(&mut self, field: &Field, path: &str, entry: Entry) -> Result {
        let moved = MOVED.into_iter().find(|(old, _)| is_below(path, old));
        let path = moved.map_or(path.to_owned(), |(old, new)| path.replacen(old, new, 1));
        if is_below(&path, FOREIGN_BOOT) {
            field.ignore("Proa has no GRUB or OEM partition");
            return Ok(());
        }
        if path == "/" || is_below(&path, PROTECTED) && !is_below(&path, "/usr/local") {
            return Err(
                field.error(&format!("{path} is read-only or managed by Proa; use /etc, /opt or /var"))
            );
        }
        if let ("/etc/localtime", Kind::Symlink(target)) = (path.as_str(), &entry.kind)
            && let Some((_, zone)) = target.split_once("usr/share/zoneinfo/")
        {
            return self.set(field, "proa.timezone", zone);
        }
        if path.strip_prefix("/etc/systemd/system/").is_some_and(|it| !units::review(field, it, &entry)) {
            return Ok(());
        }
        self.check_parents(field, &path, &entry)?;
        if let Some((_, reason)) = UNREAD.iter().find(|(paths, _)| is_below(&path, paths)) {
            field.warn(&format!("{path} is written but has no effect: {reason}"));
        }
        if self.insert(&path, entry) {
            field.warn(&format!("it replaces an earlier definition of {path}"));
        }
        Ok(())
    }

    /// Counts decoded content against the limit.
    pub fn charge(&mut self, field: &Field, content: Content) -> Result<Content> {
        self.content_bytes += match &content {
            Content::Inline(bytes) | Content::Template(bytes) => bytes.0.len(),
            Content::Remote(remote) => remote.authorities.iter().chain(&remote.proxy).map(String::len).sum(),
        };
        if self.content_bytes > MAX_CONTENT_BYTES {
            let limit = MAX_CONTENT_BYTES >> 20;
            return Err(field.error(&format!(
                "the contents of all files exceed {limit} MiB; refer to large files by URL"
            )));
        }
        Ok(content)
    }

    fn check_parents(&self, field: &Field, path: &str, entry: &Entry) -> Result {
        let (files, prefix) = (&self.config.files, format!("{path}/"));
        let is_file = |entry: &Entry| matches!(entry.kind, Kind::File { .. } | Kind::HardLink(_));
        let has_children =
            files.range(prefix.clone()..).next().is_some_and(|(it, _)| it.starts_with(&prefix));
        let mut parents = path.match_indices('/').map(|(index, _)| &path[..index]);
        match parents
            .find(|it| files.get(*it).is_some_and(is_file))
            .or((has_children && is_file(entry)).then_some(path))
        {
            Some(path) => Err(field.error(&format!("{path} cannot be both a file and a directory"))),
            None => Ok(()),
        }
    }

    /// Adds an entry or appends to an earlier one. Returns whether it replaced a different one.
    pub fn insert(&mut self, path: &str, mut entry: Entry) -> bool {
        if let Kind::File { parts: added, append: true } = &mut entry.kind
            && let Some(Entry { kind: Kind::File { parts, .. }, mode, user, group, .. }) =
                self.config.files.get_mut(path)
        {
            parts.append(added);
            (*mode, *user, *group) =
                (entry.mode.or(*mode), entry.user.or(user.take()), entry.group.or(group.take()));
            return false;
        }
        self.config.files.insert(path.to_owned(), entry).is_some_and(|old| old != self.config.files[path])
    }

    /// Adds a generated file.
    pub fn write(&mut self, path: &str, text: &str, mode: u32) {
        self.insert(path, Entry::file(Content::inline(text), mode));
    }

    pub fn append_line(&mut self, path: &str, line: &str) {
        let last = self.config.files.get(path).and_then(|it| it.parts().last()?.bytes());
        let separator = if last.is_some_and(|it| !it.ends_with(b"\n")) { "\n" } else { "" };
        let parts = vec![Content::template(&format!("{separator}{line}\n"))];
        self.insert(path, Entry::new(Kind::File { parts, append: true }));
    }
}
