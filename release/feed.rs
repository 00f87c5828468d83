//! Writes a feed directory, which any web server can host.
//!
//! The feed is replaced last and atomically, so the directory can be served while this runs. Each run signs the
//! listed releases again, so they follow a key rotation. A changed file gets a new name, because caches keep the old.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use proa_base::file::replace;
use proa_update_model::hash::Sha256;
use proa_update_model::metadata::feed::{self, Entry, Feed, File};
use proa_update_model::metadata::{Envelope, KeySet, Release};
use proa_update_model::version::Version;
use ring::signature::Ed25519KeyPair;

use crate::error::{Error, content, file};
use crate::key_folder::{FIRST_KEY_SET, KEY_SET};
use crate::keys::{RELEASE_KEY, release_key};
use crate::metadata::{self, read_envelope, read_key_set};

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
    fn recognize(&self, path: &Path, envelope: &Envelope) -> Result<(), Error> {
        let mut sets =
            (0..=self.chain.len()).filter_map(|count| self.first.advance(&self.chain[..count]).ok());
        match sets.any(|set| set.check(envelope).is_ok()) {
            true => Ok(()),
            false => Err(content(path, "not signed with the keys in --keys")),
        }
    }

    fn sign_release(&self, out: &Path, release: &Release, architecture: &str) -> Result<File, Error> {
        let json = metadata::sign(release, std::slice::from_ref(&self.key), self.chain.clone(), &self.first)?;
        let hash = Sha256::of(json.as_bytes()).to_string();
        put(out, &format!("release-{}-{architecture}-{}.json", release.version, &hash[..8]), json.as_bytes())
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
    let old = path.exists().then(|| read_feed(&path, &signer)).transpose()?;
    let added =
        changes.add.as_ref().map(|it| copy_release(out, it, &signer, changes.now_unix_s)).transpose()?;
    let app = old.as_ref().map(|it| &it.app).or(added.as_ref().map(|(app, _)| app));
    let mut feed = Feed {
        app: app.ok_or_else(|| content(&path, "there is no feed to renew; pass --add RELEASE"))?.clone(),
        // With the time as its floor, it still grows if the directory is lost.
        sequence: old.as_ref().map_or(0, |it| it.sequence.saturating_add(1)).max(changes.now_unix_s),
        issued_unix_s: changes.now_unix_s,
        expires_unix_s: changes.now_unix_s.saturating_add(changes.lifetime_s),
        keys: signer.current.clone(),
        releases: old.as_ref().map(|it| it.releases.clone()).unwrap_or_default(),
    };
    for version in &changes.withdraw {
        if feed.releases.extract_if(.., |it| it.version == *version).count() == 0 {
            return Err(content(&path, format!("it does not list {version}")));
        }
    }
    if let Some((app, entry)) = added {
        if app != feed.app {
            return Err(content(&path, format!("it is for the application {}, not {app}", feed.app)));
        }
        feed.add(entry);
    }
    let mut needed = BTreeSet::new();
    for entry in &mut feed.releases {
        let release = read_listed(out, entry)?;
        entry.metadata = signer.sign_release(out, &release, &entry.architecture)?;
        needed.extend(names(entry, Some(&release)));
    }
    replace(&path, signer.sign_feed(&feed)?.as_bytes()).map_err(file("writing", &path))?;
    let listed = old.iter().flat_map(|it| &it.releases);
    let before = BTreeSet::from_iter(listed.flat_map(|it| names(it, read_listed(out, it).ok().as_ref())));
    for path in before.difference(&needed).map(|name| out.join(name)).filter(|it| it.exists()) {
        fs::remove_file(&path).map_err(file("removing", &path))?;
    }
    Ok(feed)
}

fn read(path: &Path) -> Result<Vec<u8>, Error> {
    fs::read(path).map_err(file("reading", path))
}

fn read_feed(path: &Path, signer: &Signer) -> Result<Feed, Error> {
    let envelope = Envelope::parse_within(&read(path)?, feed::BYTES_MAX).map_err(|it| content(path, it))?;
    signer.recognize(path, &envelope)?;
    Feed::parse(&envelope.signed).map_err(|it| content(path, it))
}

fn read_listed(out: &Path, entry: &Entry) -> Result<Release, Error> {
    let path = out.join(&entry.metadata.name);
    let bytes = read(&path)?;
    if Sha256::of(&bytes) != entry.metadata.sha256 {
        return Err(content(path, "does not match the feed; restore it, or withdraw its release"));
    }
    Envelope::parse(&bytes).and_then(|it| Release::parse(&it.signed)).map_err(|it| content(&path, it))
}

/// The names of a listed release's files.
fn names(entry: &Entry, release: Option<&Release>) -> Vec<String> {
    let payloads = release.into_iter().flat_map(|it| &it.payloads).map(|it| &it.name);
    payloads.chain(entry.files.values().chain([&entry.metadata]).map(|it| &it.name)).cloned().collect()
}

/// Copies a release's files, and returns its application and its entry.
fn copy_release(
    out: &Path,
    addition: &Addition,
    signer: &Signer,
    now_unix_s: u64,
) -> Result<(String, Entry), Error> {
    let Addition { directory, channel, architecture, is_security, fixes, files } = addition;
    let path = directory.join("release.json");
    let envelope = read_envelope(&path)?;
    signer.recognize(&path, &envelope)?;
    let release = Release::parse(&envelope.signed).map_err(|it| content(&path, it))?;
    fs::create_dir_all(out).map_err(file("creating the directory", out))?;
    for payload in &release.payloads {
        let path = directory.join(&payload.name);
        let bytes = read(&path)?;
        if Sha256::of(&bytes) != payload.sha256 {
            return Err(content(path, "does not match release.json"));
        }
        put(out, &payload.name, &bytes)?;
    }
    let copy = |(role, path): &(String, PathBuf)| {
        let name = path.file_name().unwrap_or_default().to_string_lossy();
        Ok((role.clone(), put(out, &format!("{}-{architecture}-{name}", release.version), &read(path)?)?))
    };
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

/// Writes a file, which must never change under its name.
fn put(out: &Path, name: &str, bytes: &[u8]) -> Result<File, Error> {
    let path = out.join(name);
    if !path.exists() {
        replace(&path, bytes).map_err(file("writing", &path))?;
    } else if read(&path)? != bytes {
        return Err(content(path, "exists with other content; publish under a new version"));
    }
    Ok(File { name: name.to_owned(), size_bytes: bytes.len() as u64, sha256: Sha256::of(bytes) })
}
