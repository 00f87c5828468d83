//! The passes of `make prove`. Each is a file, named after a digest of everything that the result depends on.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::{env, fs, io};

use data_encoding::HEXLOWER;
use sha2::{Digest as _, Sha256};

use crate::inputs::Tree;
use crate::plan::{Job, Work};
use crate::workspace::{self, relative};

/// The `PROA_` variables that do not select a test's inputs or its size. The image stands for the last three.
const NEUTRAL_VARIABLES: [&str; 7] =
    ["ACCEL", "CACHE", "CONFIG_DIR", "SKIPPED", "COMMIT", "KEYS", "PACKAGES"];

/// The part of a file outside the repository that is read. The images of releases have 100 MiB each.
const SAMPLE_BYTES: u64 = 1 << 20;

/// The variables that name files outside the repository.
const PATH_VARIABLES: [&str; 4] = ["PROA_RELEASED", "PROA_PROVISIONING_FILES", "PROA_STACKS", "UNITS"];

/// A hash of a sequence of byte strings.
#[derive(Clone, Default)]
pub struct Digest(Sha256);

impl Digest {
    /// Appends one string.
    pub fn with(self, part: impl AsRef<[u8]>) -> Self {
        Self(self.0.chain_update(part.as_ref().len().to_le_bytes()).chain_update(part))
    }

    /// Appends the names, sizes and beginnings of the files at a path. An unreadable file counts as absent.
    fn with_files(self, path: &Path) -> Self {
        if let Ok(entries) = fs::read_dir(path) {
            let entries = BTreeSet::from_iter(entries.flatten().map(|entry| entry.path()));
            return entries.iter().fold(self, |digest, entry| digest.with_files(entry));
        }
        let sample = || {
            let mut content = fs::metadata(path)?.len().to_le_bytes().to_vec();
            fs::File::open(path)?.take(SAMPLE_BYTES).read_to_end(&mut content).map(|_| content)
        };
        self.with(path.as_os_str().as_encoded_bytes()).with(sample().unwrap_or_default())
    }

    /// Its first 48 bits.
    pub fn number(self) -> u64 {
        self.0.finalize().iter().take(6).fold(0, |number, byte| number << 8 | u64::from(*byte))
    }
}

/// The records for one checkout.
pub struct Records {
    pub directory: PathBuf,
    pub tree: Tree,
    /// The files of the optional inputs.
    pub outside: Digest,
}

/// The record of one job, which exists once the job has passed.
#[derive(PartialEq, Eq)]
pub struct Record(PathBuf);

impl Records {
    /// Reads the checkout. The records are in `directory`.
    pub fn read(directory: &str) -> Result<Self, Box<dyn Error>> {
        let paths = PATH_VARIABLES.into_iter().filter_map(env::var_os);
        let outside = paths.fold(Digest::default(), |digest, path| digest.with_files(path.as_ref()));
        Ok(Self { directory: directory.into(), tree: workspace::read_tree(&workspace::crates()?)?, outside })
    }

    /// The record of a job with the build that has the digest `subject`.
    pub fn of(&self, job: &Job, subject: &Digest) -> Record {
        let line = job.variables.join(" ");
        let inputs = match &job.work {
            Work::Test(test) => self.tree.inputs_of_test(&relative(&test.crate_root), test.path(), &line),
            Work::Script(script) => self.tree.inputs_of_script(script),
        };
        let is_input = |name: &str| {
            name == "UNITS" || name.strip_prefix("PROA_").is_some_and(|it| !NEUTRAL_VARIABLES.contains(&it))
        };
        let variables = env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok().filter(|name| is_input(name))?, value.into_encoded_bytes()))
        });
        let parts = BTreeMap::from_iter(variables.chain(inputs));
        let digest = subject.clone().with(job.name()).with(line).with(self.outside.0.clone().finalize());
        let digest = parts.into_iter().fold(digest, |digest, (name, value)| digest.with(name).with(value));
        Record(self.directory.join(HEXLOWER.encode(&digest.0.finalize())))
    }
}

impl Record {
    /// Whether the job has passed.
    pub fn exists(&self) -> bool {
        self.0.exists()
    }

    /// Records a pass.
    pub fn write(&self, job: &Job) -> io::Result<()> {
        self.0.parent().map_or(Ok(()), fs::create_dir_all)?;
        fs::write(&self.0, format!("{}\n", job.name()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn any_change_of_an_outside_directory_changes_its_digest() -> io::Result<()> {
        let directory = tempfile::tempdir()?;
        let digest = || Digest::default().with_files(directory.path()).number();
        let mut digests = BTreeSet::from([digest()]);
        fs::create_dir(directory.path().join("a"))?;
        for (name, content) in [("a/one", "1"), ("a/one", "2"), ("two", "")] {
            fs::write(directory.path().join(name), content)?;
            assert!(digests.insert(digest()), "{name}: {content}");
            assert!(!digests.insert(digest()), "the digest must be stable");
        }
        fs::remove_dir_all(directory.path())?;
        assert!(digests.insert(digest()));
        Ok(())
    }
}
