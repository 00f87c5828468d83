//! A view of the file system with the planned changes on top.

use std::fs::{self, Metadata};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use proa_boot::config_trial::Files;
use proa_config::change::{File, FileType};

use crate::Result;
use crate::system::{About, read_limited};

/// The kernel's limit for the symbolic links in one path.
const MAX_LINKS: usize = 40;
/// The limit for an existing file that is appended to or compared.
const MAX_READ_BYTES: usize = 64 << 20;

/// Planned changes. No path in them leads through a symbolic link.
pub struct Tree<'a> {
    root: &'a Path,
    pub files: Files,
    pub warnings: Vec<String>,
}

impl<'a> Tree<'a> {
    pub fn new(root: &'a Path) -> Self {
        Self { root, files: Files::new(), warnings: Vec::new() }
    }

    pub fn on_disk(&self, path: &str) -> PathBuf {
        self.root.join(path.trim_start_matches('/'))
    }

    /// The metadata of a resolved path, before the changes.
    pub fn metadata(&self, path: &str) -> Option<Metadata> {
        self.on_disk(path).symlink_metadata().ok()
    }

    /// Follows all symbolic links, including dangling ones.
    pub fn resolve(&self, path: &str) -> Result<String> {
        let mut rest: Vec<String> = path.rsplit('/').map(Into::into).collect();
        let (mut resolved, mut links) = (String::new(), 0);
        while let Some(name) = rest.pop() {
            let next = format!("{resolved}/{name}");
            match name.as_str() {
                "" | "." => {}
                ".." => resolved.truncate(resolved.rfind('/').unwrap_or(0)),
                _ => match self.link_target(&next)? {
                    None => resolved = next,
                    Some(_) if links == MAX_LINKS => {
                        return Err(format!("{path}: too many levels of symbolic links"));
                    }
                    Some(target) => {
                        links += 1;
                        resolved.truncate(if target.starts_with('/') { 0 } else { resolved.len() });
                        rest.extend(target.rsplit('/').map(Into::into));
                    }
                },
            }
        }
        Ok(resolved)
    }

    /// Follows the symbolic links in all but the last component.
    pub fn resolve_parent(&self, path: &str) -> Result<String> {
        let (parent, name) = path.rsplit_once('/').unwrap_or(("", path));
        Ok(format!("{}/{name}", self.resolve(parent)?))
    }

    fn link_target(&self, path: &str) -> Result<Option<String>> {
        // `/home` and the other bind mounts count as links, so that each file has one path.
        if self.metadata(&format!("/run/proa/bound{path}")).is_some() {
            return Ok(Some(format!("/var{path}")));
        }
        if let Some(planned) = self.files.get(path) {
            let link = planned.as_ref().filter(|it| it.file_type == FileType::Symlink);
            return Ok(link.map(|it| String::from_utf8_lossy(&it.content.0).into_owned()));
        }
        let Some(metadata) = self.metadata(path).filter(Metadata::is_symlink) else { return Ok(None) };
        // A user could point `~/.ssh/authorized_keys` at the cluster key.
        if Some(metadata.uid()) != self.metadata("/").map(|it| it.uid()) {
            return Err(format!("cannot follow {path}: the symbolic link does not belong to root"));
        }
        Ok(Some(fs::read_link(self.on_disk(path)).about(path)?.to_string_lossy().into_owned()))
    }

    pub fn read(&self, path: &str) -> Result<Option<Vec<u8>>> {
        let path = self.resolve(path)?;
        match self.files.get(&path) {
            Some(planned) => Ok(planned.as_ref().map(|it| it.content.0.clone())),
            None => read_limited(&self.on_disk(&path), MAX_READ_BYTES),
        }
    }

    /// A file's text; empty if it does not exist.
    pub fn text(&self, path: &str) -> Result<String> {
        String::from_utf8(self.read(path)?.unwrap_or_default()).about(path)
    }

    pub fn exists(&self, path: &str) -> bool {
        self.resolve(path)
            .is_ok_and(|path| self.files.get(&path).map_or(self.metadata(&path).is_some(), Option::is_some))
    }

    /// Plans to write a file, unless the write would fail.
    pub fn put(&mut self, path: &str, file: File) -> Result {
        let is_directory = file.file_type == FileType::Directory;
        let path = if is_directory { self.resolve(path)? } else { self.resolve_parent(path)? };
        for parent in Path::new(&path).ancestors().skip(1).filter_map(Path::to_str) {
            let planned =
                self.files.get(parent).and_then(Option::as_ref).map(|it| it.file_type == FileType::Directory);
            if planned.or(self.metadata(parent).map(|it| it.is_dir())) == Some(false) {
                return Err(format!("cannot write {path}: {parent} is not a directory"));
            }
        }
        let has_entries = || fs::read_dir(self.on_disk(&path)).is_ok_and(|mut it| it.next().is_some());
        if !is_directory && self.metadata(&path).is_some_and(|it| it.is_dir()) && has_entries() {
            return Err(format!("cannot replace {path}: it is a directory that is not empty"));
        }
        self.files.insert(path, Some(file));
        Ok(())
    }

    pub fn link(&mut self, path: &str, target: &str) -> Result {
        self.put(path, File { file_type: FileType::Symlink, ..File::new(target, 0o777) })
    }

    pub fn remove(&mut self, path: &str) -> Result {
        self.files.insert(self.resolve_parent(path)?, None);
        Ok(())
    }
}
