//! Reads build contexts on the user's computer.
//!
//! Symbolic links are sent as links and never followed, so no file outside a context is read.
//!
//! The client hashes a build's input, and the store remembers its image. An unchanged context is therefore not
//! uploaded, and restarts nothing even after the builder's cache is lost.

use std::collections::BTreeMap;
use std::fs::{self, File, Metadata};
use std::io::{self, BufWriter, Read, Seek};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use proa_compose::dockerignore::{Cursor, Rules};
use proa_fleet_model::images::Digest;
use proa_machine_api::{About, Result};
use proa_volume_model::inventory::size;
use sha2::{Digest as _, Sha256};
use tar::{EntryType, Header};
use tempfile::TempDir;

/// The limit for the files of a context.
const MAX_BYTES: u64 = 1 << 30;
/// The limit for its entries, which are listed in about 0.3 s.
const MAX_ENTRIES: usize = 100_000;
/// Past a limit, the listing continues until this time, to find the largest directories.
const SURVEY_TIME: Duration = Duration::from_millis(500);
const MAX_NAMED: usize = 5;
const MAX_TEXT_BYTES: u64 = 1 << 20;

/// The directory of a context. A Git checkout is deleted when this is dropped.
pub struct Context {
    /// Its path.
    pub directory: PathBuf,
    _checkout: Option<TempDir>,
}

impl Context {
    /// A context without files.
    ///
    /// # Errors
    /// No temporary directory can be created.
    pub fn empty() -> Result<Self> {
        let directory = tempfile::tempdir()?;
        fs::set_permissions(&directory, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
        Ok(Self { directory: directory.path().to_owned(), _checkout: Some(directory) })
    }

    /// Opens a directory, or checks out `URL[#REF][:DIRECTORY]` with the user's own Git and credentials.
    ///
    /// # Errors
    /// It does not exist.
    pub fn open(location: &str) -> Result<Self> {
        if location.starts_with('/') {
            fs::read_dir(location).about(format!("cannot read the build context {location}"))?;
            return Ok(Self { directory: location.into(), _checkout: None });
        }
        let (url, fragment) = location.split_once('#').unwrap_or((location, ""));
        let (reference, path) = fragment.split_once(':').unwrap_or((fragment, ""));
        let (checkout, reference) =
            (tempfile::tempdir()?, if reference.is_empty() { "HEAD" } else { reference });
        let steps: [&[&str]; 5] = [
            &["init", "--quiet"],
            &["remote", "add", "--", "origin", url],
            &["fetch", "--quiet", "--depth=1", "--", "origin", reference],
            &["checkout", "--quiet", "FETCH_HEAD"],
            &["submodule", "--quiet", "update", "--init", "--recursive", "--depth=1"],
        ];
        for step in steps {
            // A Git hook that deploys has these set to its own repository.
            let mut git = Command::new("git");
            git.env_remove("GIT_DIR")
                .env_remove("GIT_WORK_TREE")
                .env_remove("GIT_INDEX_FILE")
                .current_dir(&checkout);
            if !git.args(step).status().about("a build context with a URL needs git")?.success() {
                return Err(
                    "cannot check out the build context; expected a directory or a Git repository".into()
                );
            }
        }
        fs::remove_dir_all(checkout.path().join(".git"))?;
        let directory =
            checkout.path().join(path).canonicalize().about(format!("the repository lacks {path}"))?;
        if !directory.starts_with(checkout.path().canonicalize()?) {
            return Err(format!("{path} is outside the repository").into());
        }
        Ok(Self { directory, _checkout: Some(checkout) })
    }

    /// The entries that are sent, in a fixed order. `DOCKERFILE.dockerignore` takes precedence over `.dockerignore`,
    /// and the files of `secrets` and a cluster's credentials are always left out.
    ///
    /// # Errors
    /// A directory cannot be read, or the context exceeds a limit.
    pub fn list(&self, dockerfile: Option<&Path>, secrets: &[Metadata]) -> Result<Listing<'_>> {
        let own = dockerfile.map(|it| PathBuf::from(format!("{}.dockerignore", it.display())));
        let rules =
            match own.into_iter().chain([self.directory.join(".dockerignore")]).find(|it| it.is_file()) {
                Some(file) => Rules::parse(&read_text(&file)?).about(file.display())?,
                None => Rules::default(),
            };
        let mut listing =
            Listing { root: &self.directory, entries: Vec::new(), size_bytes: 0, credentials: Vec::new() };
        listing.visit(Path::new(""), (&rules, &rules.root()), secrets, Instant::now() + SURVEY_TIME)?;
        if listing.is_too_large() { Err(listing.describe_excess().into()) } else { Ok(listing) }
    }
}

/// A small file that the user has written.
///
/// # Errors
/// It cannot be read, or is too large.
pub fn read_bytes(path: &Path) -> Result<Vec<u8>> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|it| it.take(MAX_TEXT_BYTES + 1).read_to_end(&mut bytes))
        .about(format!("cannot read {}", path.display()))?;
    if bytes.len() as u64 > MAX_TEXT_BYTES {
        Err(format!("{} is larger than 1 MiB", path.display()).into())
    } else {
        Ok(bytes)
    }
}

/// Like [`read_bytes`], decoded.
///
/// # Errors
/// The same, or it is not text.
pub fn read_text(path: &Path) -> Result<String> {
    proa_base::text::decode(&read_bytes(path)?).about(path.display())
}

/// The entries of a context.
pub struct Listing<'a> {
    root: &'a Path,
    entries: Vec<(PathBuf, Metadata)>,
    size_bytes: u64,
    /// The files that are left out because they give access to a cluster.
    pub credentials: Vec<PathBuf>,
}

/// Whether a file has a cluster key or an identity, or is an image that `proactl init` has put beside its key.
fn is_credential(path: &Path, size_bytes: u64) -> bool {
    let has_one = |path: &Path| read_bytes(path).is_ok_and(|it| proa_key::role_in(&it).is_some());
    let is_image = ["proa.img", "proa.iso", "proa.qcow2"].iter().any(|name| path.ends_with(name));
    (size_bytes <= proa_key::MAX_CREDENTIAL_BYTES as u64 && has_one(path))
        || (is_image && has_one(&path.with_file_name("key.txt")))
}

impl Listing<'_> {
    fn is_too_large(&self) -> bool {
        self.size_bytes > MAX_BYTES || self.entries.len() > MAX_ENTRIES
    }

    fn visit(
        &mut self,
        directory: &Path,
        (rules, parent): (&Rules, &Cursor),
        secrets: &[Metadata],
        deadline: Instant,
    ) -> Result {
        let path = self.root.join(directory);
        let failed =
            |path: &Path| format!("cannot read {}; fix that, or add it to .dockerignore", path.display());
        let mut children =
            fs::read_dir(&path).and_then(|it| it.collect::<io::Result<Vec<_>>>()).about(failed(&path))?;
        children.sort_by_cached_key(fs::DirEntry::file_name);
        for child in children {
            if self.is_too_large() && Instant::now() > deadline {
                break;
            }
            let (name, cursor) = (
                directory.join(child.file_name()),
                rules.enter(parent, &child.file_name().to_string_lossy()),
            );
            if rules.excludes_all(&cursor) {
                continue;
            }
            let (metadata, is_included) =
                (child.metadata().about(failed(&child.path()))?, !rules.excludes(&cursor));
            let is_secret = secrets.iter().any(|it| (it.dev(), it.ino()) == (metadata.dev(), metadata.ino()));
            if metadata.is_dir() {
                self.entries.push((name.clone(), metadata));
                let count = self.entries.len();
                self.visit(&name, (rules, &cursor), secrets, deadline)?;
                // An excluded directory is sent only as the parent of an exception.
                self.entries.truncate(if is_included || self.entries.len() > count {
                    usize::MAX
                } else {
                    count - 1
                });
            } else if is_included
                && !is_secret
                && metadata.is_file()
                && is_credential(&child.path(), metadata.len())
            {
                self.credentials.push(child.path());
            } else if is_included && !is_secret && (metadata.is_file() || metadata.is_symlink()) {
                self.size_bytes = self.size_bytes.saturating_add(metadata.len());
                self.entries.push((name, metadata));
            }
        }
        Ok(())
    }

    fn describe_excess(&self) -> String {
        let mut tops: BTreeMap<_, (u64, u64)> = BTreeMap::new();
        for (name, metadata) in &self.entries {
            let (bytes, count) = tops.entry(name.iter().next().unwrap_or_default()).or_default();
            (*bytes, *count) =
                (bytes.saturating_add(if metadata.is_dir() { 0 } else { metadata.len() }), *count + 1);
        }
        let mut tops = Vec::from_iter(tops);
        tops.sort_by_key(|(_, (bytes, count))| {
            std::cmp::Reverse(*if self.size_bytes > MAX_BYTES { bytes } else { count })
        });
        let named = tops.iter().take(MAX_NAMED).map(|(name, (bytes, count))| {
            format!("{} ({}, {count} entries)", name.display(), size(Some(*bytes)))
        });
        format!(
            "the build context {} has more than {} GiB or {MAX_ENTRIES} entries; add the largest to .dockerignore: {}",
            self.root.display(),
            MAX_BYTES >> 30,
            Vec::from_iter(named).join(", ")
        )
    }
}

/// A reader that hashes what it reads, and fails if the file has shrunk.
struct Hashed<'a>(io::Take<File>, &'a mut Sha256);

impl Read for Hashed<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let length = self.0.read(buffer)?;
        self.1.update(&buffer[..length]);
        if length == 0 && !buffer.is_empty() && self.0.limit() > 0 {
            Err(io::Error::other("it has changed meanwhile"))
        } else {
            Ok(length)
        }
    }
}

/// Writes contexts to a temporary tar archive. The digest covers `settings` and what the archive has, except times.
///
/// # Errors
/// A file cannot be read.
pub fn archive(contexts: &[Listing], settings: &[u8]) -> Result<(File, Digest)> {
    let (mut archive, mut hash) =
        (tar::Builder::new(BufWriter::new(tempfile::tempfile()?)), Sha256::new_with_prefix(settings));
    for (index, context) in contexts.iter().enumerate() {
        let top = (PathBuf::new(), context.root.metadata()?);
        for (name, metadata) in [&top].into_iter().chain(&context.entries) {
            let (path, name, mut header) =
                (context.root.join(name), Path::new(&index.to_string()).join(name), Header::new_gnu());
            header.set_mode(metadata.mode() & 0o7777);
            header.set_mtime(metadata.mtime().try_into().unwrap_or(0));
            header.set_size(if metadata.is_file() { metadata.len() } else { 0 });
            hash.update(format!("\0{name:?} {:o} {}\0", metadata.mode(), header.size()?));
            let mut append = || {
                if metadata.is_symlink() {
                    let target = fs::read_link(&path)?;
                    hash.update(target.as_os_str().as_bytes());
                    header.set_entry_type(EntryType::Symlink);
                    archive.append_link(&mut header, &name, target)
                } else if metadata.is_dir() {
                    header.set_entry_type(EntryType::Directory);
                    archive.append_data(&mut header, &name, io::empty())
                } else {
                    header.set_entry_type(EntryType::Regular);
                    archive.append_data(
                        &mut header,
                        &name,
                        Hashed(open_listed(&path, metadata)?.take(metadata.len()), &mut hash),
                    )
                }
            };
            append().about(format!("cannot read {}", path.display()))?;
        }
    }
    let mut file = archive.into_inner()?.into_inner()?;
    file.rewind()?;
    Ok((file, hash.into()))
}

/// Opens a file, unless something else has taken its place, such as a link that leaves the context.
fn open_listed(path: &Path, listed: &Metadata) -> io::Result<File> {
    let file = File::open(path)?;
    let opened = file.metadata()?;
    let is_same = (opened.dev(), opened.ino(), opened.len()) == (listed.dev(), listed.ino(), listed.len());
    is_same.then_some(file).ok_or_else(|| io::Error::other("it has changed meanwhile"))
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn the_files_of_proactl_init_are_not_sent() {
        let (directory, key) =
            (tempfile::tempdir().unwrap(), proa_key::ClusterKey::from_random([7; 16]).reveal());
        let data = format!("proa:\n  key: {key}\n");
        for (name, content) in
            [("app", "code"), ("key.txt", &key), ("proa.iso", "image"), ("user-data", &data)]
        {
            fs::write(directory.path().join(name), content).unwrap();
        }
        let context = Context::open(directory.path().to_str().unwrap()).unwrap();
        let listing = context.list(None, &[]).unwrap();
        assert_eq!(Vec::from_iter(listing.entries.iter().map(|(name, _)| name)), [Path::new("app")]);
        assert_eq!(listing.credentials.len(), 3);
    }
}
