//! Writes a feed directory, which any web server can host.
//!
//! The feed is replaced last and atomically, so the directory can be served while this runs. Each run signs the
//! listed releases again, so they follow a key rotation. A changed file gets a new name, because caches keep the old.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use proa_base::file::replace;
use proa_update_model::hash::Sha256;
use proa_update_model::metadata::feed::{self, Entry, Feed, File, Withdrawal, role};
use proa_update_model::metadata::{Envelope, KeySet, Release};
use proa_update_model::version::Version;
use ring::signature::Ed25519KeyPair;

use crate::error::{Error, content, file};
use crate::key_folder::{FIRST_KEY_SET, KEY_SET};
use crate::keys::{RELEASE_KEY, release_key};
use crate::metadata::{self, read_envelope, read_key_set};

/// The releases of a channel that keep their further downloads, of about 400 MB each, and get deltas from a rebuild.
pub const RECENT_RELEASES: usize = 3;
const WITHDRAWALS_MAX: usize = 32;
/// The downloads that `make dist` leaves beside a release, by their roles.
const DOWNLOADS: [(&str, &str); 6] = [
    (role::ARCHIVE, "proa.tar.zst"),
    (role::CLIENT, "proa"),
    (role::IMAGE, "proa.img.zst"),
    (role::PACKAGE, "proa.deb"),
    (role::PACKAGES, "packages.list"),
    (role::SBOM, "sbom.spdx.json"),
];

/// One run's changes. Without any, the feed is only renewed.
pub struct Changes {
    /// A release to list.
    pub add: Option<Addition>,
    /// Versions to remove from all channels.
    pub withdraw: Vec<Version>,
    /// The time of the signing.
    pub now_unix_s: u64,
    /// The time for which the feed is valid.
    pub lifetime_s: u64,
}

/// A release to list.
#[derive(Clone)]
pub struct Addition {
    /// The directory with `release.json` and its payloads.
    pub directory: PathBuf,
    /// Its channel.
    pub channel: String,
    /// Its architecture.
    pub architecture: String,
    /// Whether clusters install it without waiting.
    pub is_security: bool,
    /// The packages that it fixes.
    pub fixes: Vec<String>,
    /// Further downloads, each with its role.
    pub files: Vec<(String, PathBuf)>,
}

/// A key directory, without the keys that a feed does not need.
struct Signer {
    key: Ed25519KeyPair,
    first: KeySet,
    chain: Vec<Envelope>,
    current: KeySet,
}

impl Signer {
    fn read(dir: &Path) -> Result<Self, Error> {
        let current = read_key_set(&dir.join(KEY_SET))?;
        let first = match dir.join(FIRST_KEY_SET) {
            path if path.exists() => read_key_set(&path)?,
            _ => current.clone(),
        };
        let links = (first.epoch + 1..=current.epoch).map(|epoch| dir.join(format!("keys-{epoch:04}.json")));
        let chain = links.map(|path| read_envelope(&path)).collect::<Result<_, _>>()?;
        Ok(Self { key: release_key(&dir.join(RELEASE_KEY))?, first, chain, current })
    }

    /// Checks that the current keys or their predecessors have signed a file, so that nothing foreign is signed again.
    fn recognize(&self, path: &Path, envelope: &Envelope) -> Result<KeySet, Error> {
        let mut sets =
            (0..=self.chain.len()).filter_map(|count| self.first.advance(&self.chain[..count]).ok());
        sets.rfind(|set| set.check(envelope).is_ok())
            .ok_or_else(|| content(path, "not signed with the keys in --keys"))
    }

    fn sign_release(&self, out: &Output<'_>, release: &Release, architecture: &str) -> Result<File, Error> {
        let json = metadata::sign(release, std::slice::from_ref(&self.key), self.chain.clone(), &self.first)?;
        let hash = Sha256::of(json.as_bytes()).to_string();
        out.put(&format!("release-{}-{architecture}-{}.json", release.version, &hash[..8]), json.as_bytes())
    }

    fn sign_feed(&self, feed: &Feed) -> Result<String, Error> {
        let rejected = |error: &dyn ToString| {
            Error::Argument(format!("clusters would reject the feed: {}", error.to_string()))
        };
        let signed =
            metadata::signed(feed.render().map_err(|it| rejected(&it))?, std::slice::from_ref(&self.key))?;
        let json = Envelope { keys: self.chain.clone(), ..signed }.render_within(feed::BYTES_MAX);
        let json = json.map_err(|it| rejected(&it))?;
        Feed::authenticate(json.as_bytes(), &self.first).map_err(|it| rejected(&it))?;
        Ok(json)
    }
}

/// Applies `changes` to the feed in `out`, and signs it with the keys in `keys`.
///
/// # Errors
/// A file is missing, damaged or signed with other keys. The feed is then unchanged.
pub fn write(out: &Path, keys: &Path, changes: &Changes) -> Result<Feed, Error> {
    let (signer, path) = (Signer::read(keys)?, out.join(feed::FILE));
    let no_feed = || content(&path, "there is no feed to renew; pass --add RELEASE");
    if changes.add.is_some() {
        fs::create_dir_all(out).map_err(file("creating the directory", out))?;
    } else if !out.exists() {
        return Err(no_feed());
    }
    let _lock = fs::File::open(out).and_then(|it| it.lock().map(|()| it)).map_err(file("opening", out))?;
    let old = path.exists().then(|| read_feed(&path, &signer)).transpose()?;
    let listed = old.iter().flat_map(|it| &it.releases);
    let published = listed.flat_map(|it| names(it, read_listed(out, it).ok().as_ref())).collect();
    let output = Output { directory: out, published };
    let added =
        changes.add.as_ref().map(|it| copy_release(&output, it, &signer, changes.now_unix_s)).transpose()?;
    let app = old.as_ref().map(|it| &it.app).or(added.as_ref().map(|(app, _)| app));
    let mut feed = Feed {
        app: app.ok_or_else(no_feed)?.clone(),
        // With the time as its floor, it still grows if the directory is lost.
        sequence: old.as_ref().map_or(0, |it| it.sequence.saturating_add(1)).max(changes.now_unix_s),
        issued_unix_s: changes.now_unix_s,
        expires_unix_s: changes.now_unix_s.saturating_add(changes.lifetime_s),
        keys: signer.current.clone(),
        releases: old.as_ref().map(|it| it.releases.clone()).unwrap_or_default(),
        withdrawn: old.as_ref().map(|it| it.withdrawn.clone()).unwrap_or_default(),
    };
    for version in &changes.withdraw {
        let entry = feed.releases.extract_if(.., |it| it.version == *version).last();
        let entry = entry.ok_or_else(|| content(&path, format!("it does not list {version}")))?;
        let packages = entry.files.get(role::PACKAGES).map(|it| it.sha256);
        feed.withdrawn.insert(0, Withdrawal { version: entry.version, packages });
        feed.withdrawn.truncate(WITHDRAWALS_MAX);
    }
    if let Some((app, entry)) = added {
        if app != feed.app {
            return Err(content(&path, format!("it is for the application {}, not {app}", feed.app)));
        }
        let (channel, architecture) = (entry.channel.clone(), entry.architecture.clone());
        let (version, copied) =
            (entry.version.clone(), names(&entry, read_listed(out, &entry).ok().as_ref()));
        feed.add(entry);
        if feed.channel(&channel, &architecture).iter().all(|it| it.version != version) {
            for path in copied.iter().filter(|it| !output.published.contains(*it)).map(|it| out.join(it)) {
                fs::remove_file(&path).map_err(file("removing", &path))?;
            }
            return Err(content(
                &path,
                format!("{channel} has {} releases that are newer than {version}", feed::HISTORY),
            ));
        }
        let oldest =
            feed.channel(&channel, &architecture).get(RECENT_RELEASES - 1).map(|it| it.version.clone());
        for it in
            feed.releases.iter_mut().filter(|it| it.channel == channel && it.architecture == architecture)
        {
            it.files.retain(|_, _| Some(&it.version) >= oldest.as_ref());
        }
    }
    let mut needed = BTreeSet::new();
    for entry in &mut feed.releases {
        let release = read_listed(out, entry)?;
        check_files(out, entry, &release)?;
        entry.metadata = signer.sign_release(&output, &release, &entry.architecture)?;
        needed.extend(names(entry, Some(&release)));
    }
    replace(&path, signer.sign_feed(&feed)?.as_bytes()).map_err(file("writing", &path))?;
    for path in output.published.difference(&needed).map(|name| out.join(name)).filter(|it| it.exists()) {
        fs::remove_file(&path).map_err(file("removing", &path))?;
    }
    link_latest(out, &feed)?;
    Ok(feed)
}

/// Checks that clusters and users would get what the feed promises. The large downloads are only measured.
fn check_files(out: &Path, entry: &Entry, release: &Release) -> Result<(), Error> {
    let payloads = release.payloads.iter().map(|it| (&it.name, it.size_bytes, Some(it.sha256)));
    for (name, size_bytes, sha256) in
        payloads.chain(entry.files.values().map(|it| (&it.name, it.size_bytes, None)))
    {
        let path = out.join(name);
        let has_content = |hash| fs::read(&path).is_ok_and(|it| Sha256::of(&it) == hash);
        if !(path.metadata().is_ok_and(|it| it.len() == size_bytes) && sha256.is_none_or(has_content)) {
            return Err(content(
                path,
                format!("is missing or does not match the feed; restore it, or withdraw {}", entry.version),
            ));
        }
    }
    Ok(())
}

/// Gives the package and the client of the newest stable release constant names, for links in documentation.
fn link_latest(out: &Path, feed: &Feed) -> Result<(), Error> {
    for architecture in BTreeSet::from_iter(feed.releases.iter().map(|it| &it.architecture)) {
        for (role, name) in DOWNLOADS.iter().filter(|it| [role::PACKAGE, role::CLIENT].contains(&it.0)) {
            let path = out.join(format!("latest-{architecture}-{name}"));
            match feed.channel("stable", architecture).iter().find_map(|it| it.files.get(*role)) {
                Some(newest) if fs::read(&path).is_ok_and(|it| Sha256::of(&it) == newest.sha256) => {}
                Some(newest) => replace(&path, &read_file(out, newest)?).map_err(file("writing", &path))?,
                None => proa_base::file::remove(&path).map_err(file("removing", &path))?,
            }
        }
    }
    Ok(())
}

/// Reads the feed in `out`, which the newest key set in `keys` must have signed.
///
/// # Errors
/// It is missing or damaged, or has other keys.
pub fn read_current(out: &Path, keys: &Path) -> Result<Feed, Error> {
    let (signer, path) = (Signer::read(keys)?, out.join(feed::FILE));
    if !path.exists() {
        return Err(content(path, "there is no feed; create it with `proa-release feed --add build/dist`"));
    }
    let envelope = Envelope::parse_within(&read(&path)?, feed::BYTES_MAX).map_err(|it| content(&path, it))?;
    signer.recognize(&path, &envelope)?;
    let earlier = "signed with an earlier key; make sure that it is your own copy, and renew it with `proa-release feed`";
    signer.current.check(&envelope).map_err(|_| content(&path, earlier))?;
    Feed::parse(&envelope.signed).map_err(|it| content(&path, it))
}

/// The verified content of a file that the feed names.
pub(crate) fn read_file(out: &Path, listed: &File) -> Result<Vec<u8>, Error> {
    let path = out.join(&listed.name);
    let bytes = read(&path)?;
    match Sha256::of(&bytes) == listed.sha256 {
        true => Ok(bytes),
        false => Err(content(path, "does not match the feed; restore it, or withdraw its release")),
    }
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    fs::read(path).map_err(file("reading", path))
}

fn read_feed(path: &Path, signer: &Signer) -> Result<Feed, Error> {
    let envelope = Envelope::parse_within(&read(path)?, feed::BYTES_MAX).map_err(|it| content(path, it))?;
    signer.recognize(path, &envelope)?;
    Feed::parse(&envelope.signed).map_err(|it| content(path, it))
}

pub(crate) fn read_listed(out: &Path, entry: &Entry) -> Result<Release, Error> {
    let (path, bytes) = (out.join(&entry.metadata.name), read_file(out, &entry.metadata)?);
    Envelope::parse(&bytes).and_then(|it| Release::parse(&it.signed)).map_err(|it| content(&path, it))
}

/// The names of a listed release's files.
fn names(entry: &Entry, release: Option<&Release>) -> Vec<String> {
    let payloads = release.into_iter().flat_map(|it| &it.payloads).map(|it| &it.name);
    payloads.chain(entry.files.values().chain([&entry.metadata]).map(|it| &it.name)).cloned().collect()
}

/// Copies a release's files, and returns its application and its entry.
fn copy_release(
    out: &Output<'_>,
    addition: &Addition,
    signer: &Signer,
    now_unix_s: u64,
) -> Result<(String, Entry), Error> {
    let Addition { directory, channel, architecture, is_security, fixes, files } = addition;
    let path = directory.join("release.json");
    let envelope = read_envelope(&path)?;
    if signer
        .recognize(&path, &envelope)?
        .payload_key
        .is_some_and(|it| Some(it) != signer.current.payload_key)
    {
        return Err(content(
            path,
            "its payloads are signed with a key that was replaced; build the release again",
        ));
    }
    let release = Release::parse(&envelope.signed).map_err(|it| content(&path, it))?;
    for payload in &release.payloads {
        let path = directory.join(&payload.name);
        let bytes = read(&path)?;
        if Sha256::of(&bytes) != payload.sha256 {
            return Err(content(path, "does not match release.json"));
        }
        out.put(&payload.name, &bytes)?;
    }
    let copy = |(role, path): &(String, PathBuf)| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        Ok((role.clone(), out.put(&format!("{}-{architecture}-{name}", release.version), &read(path)?)?))
    };
    let beside = DOWNLOADS.iter().map(|(role, name)| ((*role).to_owned(), directory.join(name)));
    let beside = beside.filter(|(role, path)| path.is_file() && files.iter().all(|it| it.0 != *role));
    let files = Vec::from_iter(beside.chain(files.iter().cloned()));
    let entry = Entry {
        channel: channel.clone(),
        architecture: architecture.clone(),
        version: release.version.clone(),
        minimum: release.minimum.clone(),
        published_unix_s: now_unix_s,
        is_security: *is_security,
        fixes: fixes.clone(),
        metadata: signer.sign_release(out, &release, architecture)?,
        files: files.iter().map(copy).collect::<Result<_, Error>>()?,
    };
    Ok((release.app, entry))
}

/// A feed's directory.
struct Output<'a> {
    directory: &'a Path,
    /// The files that the feed named before this run. Others are left from an interrupted one.
    published: BTreeSet<String>,
}

impl Output<'_> {
    /// Writes a file, which must not change under a published name.
    fn put(&self, name: &str, bytes: &[u8]) -> Result<File, Error> {
        let path = self.directory.join(name);
        match path.exists().then(|| read(&path)).transpose()? {
            Some(old) if old == bytes => {}
            Some(_) if self.published.contains(name) => {
                return Err(content(path, "exists with other content; publish under a new version"));
            }
            Some(_) | None => replace(&path, bytes).map_err(file("writing", &path))?,
        }
        Ok(File { name: name.to_owned(), size_bytes: bytes.len() as u64, sha256: Sha256::of(bytes) })
    }
}
