//! The feed: a signed, expiring index of a publisher's releases, for static hosting.
//!
//! All files that it names are in its own directory, so any copy of that directory is a mirror. Whoever controls
//! the server can withhold a newer feed until this one expires, and nothing else.

use std::collections::BTreeMap;

use proa_base::utc::utc;
use serde::{Deserialize, Serialize};

use super::release::{is_name, text};
use super::{Envelope, KeySet, Refusal, Release, at_most, bad, bare, parse_signed};
use crate::{hash::Sha256, version::Version};

/// The feed's name in its directory.
pub const FILE: &str = "feed.json";
/// The limit for a feed's envelope. Ten releases with 100 fixes each, on two channels and two architectures, need
/// 250 KiB.
pub const BYTES_MAX: usize = 1 << 20;
/// The releases that stay listed for each channel and architecture. The older ones let a cluster install a
/// release that has waited long enough while a newer one has not, and tell it which fixes it lacks.
pub const HISTORY: usize = 10;
const ENTRIES_MAX: usize = 256;
/// More than the packages of an image.
const FIXES_MAX: usize = 512;
const FIX_BYTES_MAX: usize = 128;
/// The tolerated difference between two clocks.
const CLOCK_SKEW_S: u64 = 3600;

/// The roles of [`Entry::files`].
pub mod role {
    /// The package as a tar archive. It has the image, the programs, and the recipe for a rebuild.
    pub const ARCHIVE: &str = "archive";
    /// The static binary.
    pub const CLIENT: &str = "client";
    /// The compressed disk image.
    pub const IMAGE: &str = "image";
    /// The Debian package.
    pub const PACKAGE: &str = "package";
    /// The list of the image's Debian packages.
    pub const PACKAGES: &str = "packages";
    /// The software bill of materials.
    pub const SBOM: &str = "sbom";
}

/// The signed content of a feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "type", rename = "proa-feed")]
pub struct Feed {
    /// The Omaha application.
    pub app: String,
    /// A number that grows with each signing.
    pub sequence: u64,
    /// The time of the signing.
    #[serde(rename = "issued")]
    pub issued_unix_s: u64,
    /// The time from which it is refused.
    #[serde(rename = "expires")]
    pub expires_unix_s: u64,
    /// The key set that signed it, for a cluster that adopts the publisher. Others use the envelope's chain.
    pub keys: KeySet,
    /// The releases of all channels and architectures.
    pub releases: Vec<Entry>,
    /// The latest withdrawals, so that a rebuild repeats neither their numbers nor their packages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub withdrawn: Vec<Withdrawal>,
}

/// A release that its publisher has removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Withdrawal {
    /// Its version.
    #[serde(with = "text")]
    pub version: Version,
    /// The hash of its list of packages, if the feed had that file.
    pub packages: Option<Sha256>,
}

/// A release on one channel, for one architecture.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// Its channel, such as `stable`.
    pub channel: String,
    /// Its architecture, as `uname -m` prints it.
    pub architecture: String,
    /// Its version.
    #[serde(with = "text")]
    pub version: Version,
    /// The oldest version that may install it.
    #[serde(with = "text")]
    pub minimum: Version,
    /// The time at which it entered the channel.
    #[serde(rename = "published")]
    pub published_unix_s: u64,
    /// Whether it has security fixes.
    #[serde(rename = "security")]
    pub is_security: bool,
    /// The packages that it fixes, such as `openssl 3.5.10-1`.
    #[serde(default)]
    pub fixes: Vec<String>,
    /// Its signed metadata, which names the payloads.
    pub metadata: File,
    /// Further downloads by their role, such as `image`. Clusters do not use them.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub files: BTreeMap<String, File>,
}

/// A file beside the feed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// Its name.
    pub name: String,
    /// Its size.
    #[serde(rename = "size")]
    pub size_bytes: u64,
    /// Its hash.
    pub sha256: Sha256,
}

/// A feed's place in its publisher's history. The epoch comes first, so that a new key undoes a sequence number
/// that a thief of the old one has driven up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The epoch of its keys.
    pub epoch: u64,
    /// Its sequence number.
    pub sequence: u64,
}

/// The reader's state that a feed is checked against.
#[derive(Clone, Copy, Debug)]
pub struct Reader<'a> {
    /// The application ID.
    pub app: &'a str,
    /// The newest feed that it has accepted.
    pub seen: Position,
    /// Its clock.
    pub now_unix_s: u64,
    /// The web server's clock. It is not signed, so it only chooses between two refusals.
    pub server_unix_s: Option<u64>,
}

/// The reason why a feed is not used.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadFeed {
    /// The JSON ends early.
    #[error("the feed is truncated after {0} bytes; upload it again")]
    Truncated(usize),
    /// The response is HTML.
    #[error("the response is a web page instead of a feed; check the URL, and for a login page or a proxy")]
    WebPage,
    /// No trusted key has signed it.
    #[error(
        "the feed is not signed by a key that this cluster trusts; to adopt another publisher, run proactl \
         update follow URL"
    )]
    UnknownKey,
    /// A key set that the publisher has replaced has signed it.
    #[error(
        "the feed is signed with a retired key of this publisher, which may have been stolen; do not follow it"
    )]
    RetiredKey,
    /// It precedes one that was accepted.
    #[error("the feed of {} UTC is older than one that the cluster has seen; it is replayed or a stale copy", utc(*.0))]
    Replayed(u64),
    /// Its time is over.
    #[error("the feed expired on {} UTC; its publisher or mirror has stopped renewing it", utc(*.0))]
    Expired(u64),
    /// It was signed in the future.
    #[error("this machine's clock is behind: it shows {} UTC, but the feed was signed on {} UTC", utc(*.0), utc(*.1))]
    ClockBehind(u64, u64),
    /// It has expired only by the reader's clock.
    #[error("this machine's clock is ahead: it shows {} UTC, but the feed's server has {} UTC", utc(*.0), utc(*.1))]
    ClockAhead(u64, u64),
    /// A release's metadata is another than the feed names.
    #[error("{0} does not match the feed; upload it again")]
    Mismatch(String),
    /// Any other fault of its form or signatures.
    #[error(transparent)]
    Refused(#[from] Refusal),
}

impl Feed {
    /// Reads the signed bytes.
    ///
    /// # Errors
    /// They are malformed, or exceed a limit.
    pub fn parse(bytes: &[u8]) -> Result<Self, Refusal> {
        let feed: Self = parse_signed(bytes, "feed", "proa-feed")?;
        KeySet::parse(&feed.keys.render())?;
        at_most("releases in the feed", feed.releases.len(), ENTRIES_MAX)?;
        feed.releases.iter().try_for_each(Entry::check_form)?;
        Ok(feed)
    }

    /// The bytes to sign.
    ///
    /// # Errors
    /// [`Self::parse`] would refuse them.
    pub fn render(&self) -> Result<Vec<u8>, Refusal> {
        let bytes = serde_json::to_vec(self).expect("text and numbers always have a JSON form");
        Self::parse(&bytes).map(|_| bytes)
    }

    /// Its place in the publisher's history.
    pub fn position(&self) -> Position {
        Position { epoch: self.keys.epoch, sequence: self.sequence }
    }

    /// Reads a feed that `trusted` or its successors have signed. [`Self::keys`] is the set to trust from now on.
    ///
    /// # Errors
    /// The first fault of its form or signatures.
    pub fn authenticate(bytes: &[u8], trusted: &KeySet) -> Result<Self, BadFeed> {
        let envelope = open(bytes)?;
        let keys = trusted.advance(&envelope.keys).and_then(|keys| keys.check(&envelope).map(|()| keys));
        let keys = keys.map_err(|refusal| match refusal {
            Refusal::WrongKey => BadFeed::UnknownKey,
            other => other.into(),
        })?;
        Ok(Self { keys, ..Self::parse(&envelope.signed)? })
    }

    /// Reads a feed with the keys that it names itself. That proves nothing until a user has compared their
    /// fingerprint.
    ///
    /// # Errors
    /// It is malformed, or those keys have not signed it.
    pub fn self_signed(bytes: &[u8]) -> Result<Self, BadFeed> {
        let envelope = open(bytes)?;
        let feed = Self::parse(&envelope.signed)?;
        feed.keys.check(&envelope)?;
        Ok(feed)
    }

    /// Checks that an authentic feed is current.
    ///
    /// # Errors
    /// It is for another application, replayed or expired, or the clock is wrong.
    pub fn check(&self, reader: &Reader<'_>) -> Result<(), BadFeed> {
        let &Reader { app, seen, now_unix_s, server_unix_s } = reader;
        if !bare(&self.app).eq_ignore_ascii_case(bare(app)) {
            return Err(Refusal::WrongApp { offered: self.app.clone(), ours: app.to_owned() }.into());
        }
        if self.position() < seen {
            return Err(BadFeed::Replayed(self.issued_unix_s));
        }
        if self.issued_unix_s > now_unix_s.saturating_add(CLOCK_SKEW_S) {
            return Err(BadFeed::ClockBehind(now_unix_s, self.issued_unix_s));
        }
        let disagrees = |it: &u64| *it < self.expires_unix_s && it.abs_diff(now_unix_s) > CLOCK_SKEW_S;
        match server_unix_s.filter(disagrees) {
            _ if now_unix_s < self.expires_unix_s => Ok(()),
            Some(server_unix_s) => Err(BadFeed::ClockAhead(now_unix_s, server_unix_s)),
            None => Err(BadFeed::Expired(self.expires_unix_s)),
        }
    }

    /// The releases of a channel for an architecture, newest first.
    pub fn channel(&self, channel: &str, architecture: &str) -> Vec<&Entry> {
        let listed =
            self.releases.iter().filter(|it| it.channel == channel && it.architecture == architecture);
        let mut listed = Vec::from_iter(listed);
        listed.sort_by(|a, b| b.version.cmp(&a.version));
        listed
    }

    /// Lists a release, and drops those beyond [`HISTORY`]. One that is listed already keeps its date, its
    /// security flag and its downloads, and its fixes unless it gets others.
    pub fn add(&mut self, mut entry: Entry) {
        let (channel, architecture) = (entry.channel.clone(), entry.architecture.clone());
        let is_peer = |it: &Entry| it.channel == channel && it.architecture == architecture;
        if let Some(at) = self.releases.iter().position(|it| is_peer(it) && it.version == entry.version) {
            let old = self.releases.remove(at);
            (entry.published_unix_s, entry.is_security) =
                (old.published_unix_s, old.is_security || entry.is_security);
            entry.files = old.files.into_iter().chain(entry.files).collect();
            entry.fixes = if entry.fixes.is_empty() { old.fixes } else { entry.fixes };
        }
        self.releases.push(entry);
        if let Some(dropped) = self.channel(&channel, &architecture).get(HISTORY).map(|it| it.version.clone())
        {
            self.releases.retain(|it| !is_peer(it) || it.version > dropped);
        }
    }
}

impl Entry {
    /// Everything in it is shown on terminals, and its names become parts of URLs and keys.
    fn check_form(&self) -> Result<(), Refusal> {
        let files = self.files.iter().flat_map(|(role, file)| [role, &file.name]);
        let mut names = [&self.channel, &self.architecture, &self.metadata.name].into_iter().chain(files);
        if let Some(name) = names.find(|name| !is_name(name)) {
            return Err(bad("feed")(format!("the name {name:?} may contain only letters, digits and ._+-")));
        }
        at_most("fixes", self.fixes.len(), FIXES_MAX)?;
        let is_line =
            |it: &String| it.len() <= FIX_BYTES_MAX && it.bytes().all(|it| matches!(it, b' '..=b'~'));
        match self.fixes.iter().all(is_line) {
            true => Ok(()),
            false => {
                Err(bad("feed")(format!("a fix must be at most {FIX_BYTES_MAX} printable ASCII characters")))
            }
        }
    }

    /// Reads this release's metadata file, which `keys` must have signed.
    ///
    /// # Errors
    /// It is another file or another release, or it has expired.
    pub fn release(&self, bytes: &[u8], keys: &KeySet, now_unix_s: u64) -> Result<Release, BadFeed> {
        let mismatch = || BadFeed::Mismatch(self.metadata.name.clone());
        if Sha256::of(bytes) != self.metadata.sha256 {
            return Err(mismatch());
        }
        let envelope = Envelope::parse(bytes)?;
        keys.check(&envelope)?;
        let release = Release::parse(&envelope.signed)?;
        if release.version.as_str() != self.version.as_str() {
            return Err(mismatch());
        }
        match release.expires_unix_s {
            expires_unix_s if now_unix_s >= expires_unix_s => {
                Err(Refusal::Expired { expires_unix_s, now_unix_s }.into())
            }
            _ => Ok(release),
        }
    }
}

fn open(bytes: &[u8]) -> Result<Envelope, BadFeed> {
    Envelope::parse_within(bytes, BYTES_MAX).map_err(|refusal| {
        match serde_json::from_slice::<serde::de::IgnoredAny>(bytes) {
            Err(error) if error.is_eof() => BadFeed::Truncated(bytes.len()),
            Err(_) if bytes.trim_ascii_start().starts_with(b"<") => BadFeed::WebPage,
            Ok(_) | Err(_) => refusal.into(),
        }
    })
}
