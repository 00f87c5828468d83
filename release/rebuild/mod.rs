//! Rebuilds a feed's newest releases around their own binaries, with Debian's current packages.
//!
//! All scripts and programs come from the release's own package, so any version of this tool can rebuild any
//! release. They run with access to the keys, which is why the current keys must have signed the feed.

mod package;
mod plan;

use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, TryLockError};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use proa_base::utc::now_unix_s;
use proa_update_model::hash::Sha256;
use proa_update_model::metadata::feed::{Entry, Feed, role};
use proa_update_model::version::Version;

use crate::error::{Error, content, file};
use crate::feed::{self, Addition, Changes, RECENT_RELEASES};
use crate::{ARCHITECTURE, key_folder, keys};
use package::Package;
use plan::{Packages, Update, Verdict};

/// The exit status of `proa-qemu check --feed` if the image fails before its update.
const FAILED_BEFORE_UPDATE: i32 = 3;
/// The exit statuses of `outdated.sh` that are results.
const OUTDATED_STATUSES: [i32; 3] = [0, 10, 11];

/// One run. All paths are absolute.
pub struct Rebuild {
    /// The feed's directory.
    pub feed: PathBuf,
    /// The key directory.
    pub keys: PathBuf,
    /// The working directory, which is emptied first, and kept only after a failure.
    pub work: PathBuf,
    /// Whether a release must pass the checks in QEMU.
    pub is_checked: bool,
    /// The lifetime of the feed.
    pub lifetime_s: u64,
}

/// A release with its unpacked package and recipe.
struct Base<'a> {
    entry: &'a Entry,
    package: Package,
    /// The directory of the recipe, in which the build runs.
    tree: PathBuf,
}

impl Rebuild {
    /// Publishes a new revision on each channel whose packages have updates, and renews the feed.
    ///
    /// # Errors
    /// Any step fails. The feed then neither lists that revision nor is it renewed for it.
    pub fn run(&self) -> Result<Feed, Error> {
        let _lock = self.lock()?;
        let feed = feed::read_current(&self.feed, &self.keys)?;
        keys::PayloadKey::read(&self.keys.join(key_folder::PAYLOAD_KEY))?;
        let names = BTreeSet::from_iter(feed.releases.iter().map(|it| &it.channel));
        let mut newest = BTreeMap::<&Version, Vec<&Entry>>::new();
        for entry in names.into_iter().filter_map(|it| feed.channel(it, ARCHITECTURE).first().copied()) {
            newest.entry(&entry.version).or_default().push(entry);
        }
        if newest.is_empty() {
            return Err(content(&self.feed, format!("the feed has no release for {ARCHITECTURE}")));
        }
        // The others must not go unpatched for it.
        let has_archive = |entries: &Vec<&Entry>| entries[0].files.contains_key(role::ARCHIVE);
        if newest.values().any(has_archive) {
            for (version, _) in newest.extract_if(.., |_, it| !has_archive(it)) {
                eprintln!("warning: {version} is not rebuilt, because it has no package archive");
            }
        }
        for entries in newest.values() {
            self.clean()?;
            self.update(entries)?;
        }
        self.clean()?;
        self.write(&self.feed, None)
    }

    fn lock(&self) -> Result<File, Error> {
        let path = self.work.with_extension("lock");
        let parent = path.parent().map_or(Ok(()), fs::create_dir_all);
        let lock = parent.and_then(|()| File::create(&path)).map_err(file("creating", &path))?;
        match lock.try_lock() {
            Ok(()) => Ok(lock),
            Err(TryLockError::WouldBlock) => Err(content(path, "another rebuild is running")),
            Err(TryLockError::Error(error)) => Err(file("locking", path)(error)),
        }
    }

    fn clean(&self) -> Result<(), Error> {
        match self.work.exists() {
            true => fs::remove_dir_all(&self.work).map_err(file("removing", &self.work)),
            false => Ok(()),
        }
    }

    fn write(&self, directory: &Path, add: Option<Addition>) -> Result<Feed, Error> {
        let changes =
            Changes { add, withdraw: Vec::new(), now_unix_s: now_unix_s(), lifetime_s: self.lifetime_s };
        feed::write(directory, &self.keys, &changes)
    }

    /// Rebuilds the release that is the newest on the channels of `entries`, if its packages have updates.
    fn update(&self, entries: &[&Entry]) -> Result<(), Error> {
        let (entry, tree) = (entries[0], self.work.join("recipe"));
        println!("== comparing {} with Debian's archive", entry.version);
        let package = Package::unpack(&self.feed, entry, &self.work.join(entry.version.as_str()))?;
        package.unpack_recipe(&tree)?;
        let (base, feed) = (Base { entry, package, tree }, feed::read_current(&self.feed, &self.keys)?);
        let (list, updates) = self.compare(&base, &feed)?;
        if updates.is_empty() {
            return Ok(());
        }
        let version = plan::next_version(&entry.version, &feed).map_err(|it| content(&self.feed, it))?;
        let recent =
            Vec::from_iter(feed.channel(&entry.channel, ARCHITECTURE).into_iter().take(RECENT_RELEASES));
        let directory = self.build(&base, &version, &list)?;
        let is_security = updates.iter().any(|it| it.is_security);
        let fixes = updates.into_iter().filter(|it| it.is_security == is_security).map(|it| it.package);
        let (channel, architecture, files) = (entry.channel.clone(), ARCHITECTURE.to_owned(), Vec::new());
        let addition =
            Addition { directory, channel, architecture, is_security, fixes: fixes.collect(), files };
        if self.is_checked {
            self.check(&base, &version, &addition, &recent).map_err(|error| Error::Check {
                version: version.to_string(),
                directory: addition.directory.clone(),
                source: Box::new(error),
            })?;
        }
        for entry in entries {
            self.write(&self.feed, Some(Addition { channel: entry.channel.clone(), ..addition.clone() }))?;
            println!("== added {version} to the channel {}", entry.channel);
        }
        Ok(())
    }

    fn script(&self, base: &Base<'_>, name: &str) -> Command {
        let mut command = Command::new(base.tree.join("buildroot").join(name));
        command
            .env("PROA_CACHE", self.work.join("cache"))
            .env("PROA_KEYS", &self.keys)
            .env_remove("OMAHA_SERVER");
        command
    }

    /// The path of the current package list, and the updates that call for a release.
    fn compare(&self, base: &Base<'_>, feed: &Feed) -> Result<(PathBuf, Vec<Update>), Error> {
        let read = |path: &Path| fs::read_to_string(path).map_err(file("reading", path));
        let released = base.package.image().join("packages.list");
        // In this order, a fix that appears in between is left for the next run instead of going unmarked.
        let list = output(self.script(base, "packages.sh").env("PROA_PACKAGES", "current"), &[0])?;
        let outdated = &output(self.script(base, "outdated.sh").arg(&released), &OUTDATED_STATUSES)?;
        let list = PathBuf::from(list.trim_end());
        let (released, current, shipped) = (&read(&released)?, &read(&list)?, &base.package.shipped()?);
        let withdrawn = feed.withdrawn.iter().find(|it| it.packages == Some(Sha256::of(current.as_bytes())));
        let updates = match (plan::compare(Packages { released, current, outdated, shipped }), withdrawn) {
            (Verdict::Downgrade(package), _) => {
                return Err(Error::Argument(format!(
                    "the mirror is outdated: it has {package}; use a current one"
                )));
            }
            (Verdict::Current, _) => {
                println!("the packages in the image are current");
                Vec::new()
            }
            (Verdict::Update(_), Some(it)) => {
                println!("the current packages are those of {}, which was withdrawn", it.version);
                Vec::new()
            }
            (Verdict::Update(updates), None) => updates,
        };
        for Update { package, is_security } in &updates {
            println!("{:8}  {package}", if *is_security { "security" } else { "update" });
        }
        Ok((list, updates))
    }

    /// Builds a release with deltas from the recent ones, and returns the directory of its files.
    fn build(&self, base: &Base<'_>, version: &Version, list: &Path) -> Result<PathBuf, Error> {
        println!("== building {version}");
        let start = Instant::now();
        let (release, directory) = (feed::read_listed(&self.feed, base.entry)?, self.work.join("dist"));
        let mut command = self.script(base, "rebuild.sh");
        command.arg(base.package.programs()).arg(base.package.image()).arg(&directory);
        command
            .env("PROA_VERSION", version.as_str())
            .env("PROA_PACKAGES", list)
            .env("PROA_APP", &release.app);
        run(command.env("PROA_MINIMUM", release.minimum.as_str()).env("PROA_PUBLIC", &self.feed), &[0])?;
        println!("== built {version} in {} s", start.elapsed().as_secs());
        Ok(directory)
    }

    /// Boots the new image, and updates a machine to it through a private feed. That machine runs the newest of the
    /// `recent` releases that works, so that a broken release in the feed does not hold back its successor.
    fn check(
        &self,
        base: &Base<'_>,
        version: &Version,
        addition: &Addition,
        recent: &[&Entry],
    ) -> Result<(), Error> {
        println!("== booting {version} in QEMU");
        run(&mut base.package.check(&base.tree.join("build")), &[0])?;
        let feed = self.work.join("feed");
        self.write(
            &feed,
            Some(Addition { channel: "stable".into(), is_security: true, ..addition.clone() }),
        )?;
        for entry in recent.iter().filter(|it| it.files.contains_key(role::ARCHIVE)) {
            println!("== updating a machine from {} in QEMU", entry.version);
            let old =
                Package::unpack(&self.feed, entry, &self.work.join("earlier").join(entry.version.as_str()))?;
            let mut command = base.package.check(&old.image());
            command.arg("--feed").arg(&feed).args(["--to", version.as_str()]);
            if run(&mut command, &[0, FAILED_BEFORE_UPDATE])? == 0 {
                return Ok(());
            }
        }
        Err(Error::Argument("none of the earlier releases works in QEMU".into()))
    }
}

fn finish(command: &mut Command, statuses: &[i32]) -> Result<(i32, String), Error> {
    let program = PathBuf::from(command.get_program());
    let output =
        command.stdin(Stdio::null()).stderr(Stdio::inherit()).output().map_err(file("running", &program))?;
    match output.status.code().filter(|it| statuses.contains(it)) {
        Some(status) => Ok((status, String::from_utf8_lossy(&output.stdout).into_owned())),
        None => Err(Error::Program(program.file_name().unwrap_or_default().into(), output.status)),
    }
}

/// Runs a command that must exit with one of `statuses`, and returns which.
fn run(command: &mut Command, statuses: &[i32]) -> Result<i32, Error> {
    Ok(finish(command.stdout(Stdio::inherit()), statuses)?.0)
}

/// Like [`run`], but returns the standard output.
fn output(command: &mut Command, statuses: &[i32]) -> Result<String, Error> {
    Ok(finish(command, statuses)?.1)
}
