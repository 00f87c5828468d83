//! Reduces a configuration to files, directories and links. Planning reads the machine and changes nothing.
//!
//! Users and unit states become files and links too, instead of runs of useradd and systemctl. The whole change
//! can be checked before the first write, and `proactl config apply` reverts it like any other.

mod accounts;
pub mod parameters;
mod ssh_keys;
#[cfg(test)]
mod tests;
mod tree;
mod units;

use std::os::unix::fs::MetadataExt;
use std::path::Path;

use proa_boot::config_trial::{Files, write_files};
use proa_config::change::{File, FileType, check_path};
use proa_key::Keys;
use proa_provision_model::{Config, Entry, Kind};

use crate::Result;
use crate::every_boot::{self, Tasks};
use crate::system::{About, read_text};
use accounts::Accounts;
use tree::Tree;

/// The changes below `root`. After any part of them has been written, a new plan leads to the same result.
/// All contents must be inline.
pub fn files<'a>(config: &Config, root: &'a Path) -> Result<Tree<'a>> {
    let mut tree = Tree::new(root);
    let accounts = Accounts::plan(config, &mut tree)?;
    // Other paths may lead through the symbolic links, and hard links need their targets.
    let mut entries = Vec::from_iter(&config.files);
    entries
        .sort_by_key(|(_, it)| (!matches!(it.kind, Kind::Symlink(_)), matches!(it.kind, Kind::HardLink(_))));
    for (path, entry) in entries {
        add_entry(&mut tree, &accounts, path, entry)?;
    }
    accounts.plan_homes(config, &mut tree)?;
    let commands = units::plan(&config.units, &mut tree)?;

    let mount_points: Vec<&String> =
        config.storage.filesystems.iter().filter_map(|it| it.path.as_ref()).collect();
    let is_on_data_disk = |path: &str| mount_points.iter().any(|it| Path::new(path).starts_with(it));
    let is_temporary =
        |path: &str| (path.starts_with("/run/") || path.starts_with("/tmp/")) && !is_on_data_disk(path);
    let (files, permanent) =
        std::mem::take(&mut tree.files).into_iter().partition(|(path, _)| is_temporary(path));
    tree.files = permanent;
    tree.files.keys().filter(|path| !is_on_data_disk(path)).try_for_each(|path| check_path(path))?;
    add_tasks(&mut tree, config, Tasks { files, commands })?;
    Ok(tree)
}

fn add_entry(tree: &mut Tree<'_>, accounts: &Accounts, path: &str, entry: &Entry) -> Result {
    let resolved =
        if entry.kind == Kind::Directory { tree.resolve(path)? } else { tree.resolve_parent(path)? };
    let (file_type, content, default_mode) = match &entry.kind {
        Kind::Directory => (FileType::Directory, Vec::new(), 0o755),
        Kind::Symlink(target) => (FileType::Symlink, target.clone().into_bytes(), 0o777),
        Kind::HardLink(target) if tree.exists(target) => {
            (FileType::HardLink, tree.resolve(target)?.into_bytes(), 0)
        }
        Kind::HardLink(target) => return Err(format!("cannot link {path}: {target} does not exist")),
        Kind::File { parts, append } => {
            let existing = if *append { tree.read(path)?.unwrap_or_default() } else { Vec::new() };
            let new = parts.iter().filter_map(|it| it.bytes()).filter(|it| !is_appended(&existing, it));
            (FileType::Regular, [&existing[..]].into_iter().chain(new).collect::<Vec<_>>().concat(), 0o644)
        }
    };
    let existing = tree.metadata(&resolved);
    let is_preserved = match (&entry.kind, &existing) {
        (_, None) | (Kind::File { append: true, .. }, _) => true,
        _ if entry.overwrite || path.starts_with("/etc/") => true,
        (Kind::Directory, Some(it)) => it.is_dir(),
        (Kind::Symlink(target), _) => {
            tree.on_disk(&resolved).read_link().is_ok_and(|it| it == Path::new(target))
        }
        (Kind::HardLink(target), _) => tree.read(path).is_ok_and(|it| tree.read(target) == Ok(it)),
        (Kind::File { .. }, _) => tree.read(path).ok().flatten().as_ref() == Some(&content),
    };
    if !is_preserved {
        tree.warnings.push(format!("{path} exists and was kept; set overwrite to replace it"));
        return Ok(());
    }
    let existing =
        existing.filter(|it| if file_type == FileType::Directory { it.is_dir() } else { it.is_file() });
    let (uid, gid) =
        existing.as_ref().map_or_else(|| accounts.home_owner(tree, &resolved), |it| (it.uid(), it.gid()));
    let uid = entry.user.as_ref().map_or(Ok(uid), |name| accounts.uid(name)).about(path)?;
    let gid = entry.group.as_ref().map_or(Ok(gid), |name| accounts.gid(name)).about(path)?;
    let mode =
        entry.mode.or(existing.map(|it| it.mode() & 0o7777)).filter(|_| file_type != FileType::Symlink);
    tree.put(
        &resolved,
        File { file_type, owner: Some((uid, gid)), ..File::new(content, mode.unwrap_or(default_mode)) },
    )
}

/// Whether `part` is in the file already, and not only as the end of a comment or of a longer line.
fn is_appended(existing: &[u8], part: &[u8]) -> bool {
    let mut line_starts = (0..existing.len()).filter(|at| *at == 0 || existing[at - 1] == b'\n');
    let is_commented =
        |before: &[u8]| before.rsplit(|it| *it == b'\n').next().is_some_and(|it| it.starts_with(b"#"));
    existing.strip_suffix(part).is_some_and(|before| !is_commented(before))
        || line_starts.any(|at| existing[at..].starts_with(part))
}

/// Merges the tasks of every boot with those of earlier files.
fn add_tasks(tree: &mut Tree<'_>, config: &Config, new: Tasks) -> Result {
    let mut tasks: Tasks = match tree.read(every_boot::FILE)? {
        None if new.files.is_empty() && new.commands.is_empty() => return Ok(()),
        None => Tasks::default(),
        Some(bytes) => serde_json::from_slice(&bytes).about(every_boot::FILE)?,
    };
    tasks.files.extend(new.files);
    tasks.commands.retain(|(_, name)| config.units.iter().all(|unit| unit.name != *name));
    tasks.commands.extend(new.commands);
    let unit = "provision-commands.service";
    tree.link(&format!("{}/{unit}", units::WANTS), &format!("/usr/lib/systemd/system/{unit}"))?;
    tree.put(every_boot::FILE, File::new(serde_json::to_vec(&tasks).about(every_boot::FILE)?, 0o600))
}

/// The cluster key to install; `None` if there is none, or the machine has it.
pub fn new_key(config: &Config) -> Result<Option<Keys>> {
    let Some(text) = &config.key else { return Ok(None) };
    let new: Keys = String::from_utf8_lossy(&text.0).parse().about("invalid cluster key")?;
    match read_text(proa_base::machine::key_file()).parse::<Keys>() {
        Err(_) => Ok(Some(new)),
        Ok(own) if own.all().any(|key| *key == new.own) => Ok(None),
        Ok(own) => Err(format!(
            "the user data has the key of cluster {}, but the machine belongs to cluster {}; remove the key from the file",
            new.names(),
            own.names()
        )),
    }
}

/// A path of this machine without symbolic links.
pub fn resolve(path: &str) -> Result<String> {
    Tree::new(Path::new("/")).resolve(path)
}

pub fn write(files: &Files) -> Result {
    write_files(Path::new("/"), files).map_err(|error| error.to_string())
}
