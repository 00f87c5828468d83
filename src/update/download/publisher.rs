//! Verified downloads of a release's files, such as its package, for a computer that has no image.

use std::time::Duration;

use proa_base::utc::now_unix_s;
use proa_transport::web::Proxies;
use proa_update_model::hash::Sha256;
use proa_update_model::metadata::KeySet;
use proa_update_model::metadata::feed::{self, BadFeed, Entry, Feed, File, Position, Reader};

use crate::feed::{Client, normalize};
use crate::http::{Http, HttpError, Options};

const BUILT_IN: &str = include_str!("../../../buildroot/publisher.txt");
const CHANNEL: &str = "stable";
const STALL_AFTER: Duration = Duration::from_secs(30);

/// The reason why no verified file is available.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// Neither the build nor the environment names a feed.
    #[error("this build knows no feed")]
    NoFeed,
    /// `PROA_FEED` is not a URL.
    #[error("PROA_FEED={0}: {1}")]
    BadUrl(String, String),
    /// The feed's keys are neither the built-in ones nor those that the user has named.
    #[error(
        "{url} is signed with unknown keys, whose fingerprint is {fingerprint}; compare it with the one that its \
         publisher states, and set PROA_FEED_FINGERPRINT to it"
    )]
    UnknownKeys {
        /// The feed.
        url: String,
        /// The fingerprint of the keys that it names.
        fingerprint: Sha256,
    },
    /// The feed lists no such file.
    #[error("the feed has no {0} of a release on {CHANNEL} for {1}")]
    NotListed(&'static str, &'static str),
    /// The feed or a file fails a check.
    #[error(transparent)]
    Feed(#[from] BadFeed),
    /// A request has failed.
    #[error(transparent)]
    Request(#[from] crate::feed::Error),
    /// A transfer has failed.
    #[error(transparent)]
    Transfer(#[from] HttpError),
}

/// An authentic and current feed.
pub struct Publisher {
    client: Client,
    feed: Feed,
}

fn built_in(name: &str) -> Option<&'static str> {
    BUILT_IN.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix('=')).filter(|it| !it.is_empty())
}

/// Reads a feed that the keys with this fingerprint have signed, or else `trusted` or its successors.
fn authenticate(
    url: &str,
    bytes: &[u8],
    trusted: Option<&KeySet>,
    approved: Option<&str>,
) -> Result<Feed, Error> {
    match trusted.filter(|_| approved.is_none()).map(|keys| Feed::authenticate(bytes, keys)) {
        Some(Err(BadFeed::UnknownKey)) | None => {}
        Some(result) => return Ok(result?),
    }
    let feed = Feed::self_signed(bytes)?;
    let fingerprint = feed.keys.fingerprint();
    match approved.is_some_and(|it| it.trim().eq_ignore_ascii_case(&fingerprint.to_string())) {
        true => Ok(feed),
        false => Err(Error::UnknownKeys { url: url.to_owned(), fingerprint }),
    }
}

impl Publisher {
    /// Downloads the feed that `PROA_FEED` names, or that of this build's repository.
    ///
    /// # Errors
    /// There is none, or it is unreachable, forged or expired.
    pub async fn connect() -> Result<Self, Error> {
        let variable = |name| std::env::var(name).ok().filter(|it| !it.is_empty());
        let url = variable("PROA_FEED").or(built_in("feed").map(str::to_owned)).ok_or(Error::NoFeed)?;
        let url = normalize(&url).map_err(|reason| Error::BadUrl(url, reason))?;
        let http = Http::new(Options {
            ca_file: None,
            ca_setting: "SSL_CERT_FILE",
            proxies: Proxies::of_environment(),
            stall_after: STALL_AFTER,
            on_progress: drop,
        });
        let mut client = Client::new(http, &url);
        let document = client.read(None, feed::BYTES_MAX).await?;
        let trusted = built_in("keys").map(|it| KeySet::parse(it.as_bytes())).transpose();
        let (trusted, approved) = (trusted.map_err(BadFeed::from)?, variable("PROA_FEED_FINGERPRINT"));
        let feed = authenticate(&url, &document.bytes, trusted.as_ref(), approved.as_deref())?;
        let (seen, server_unix_s) = (Position::default(), document.server_unix_s);
        feed.check(&Reader { app: &feed.app, seen, now_unix_s: now_unix_s(), server_unix_s })?;
        Ok(Self { client, feed })
    }

    /// The newest stable release that has a file with this role, and that file.
    ///
    /// # Errors
    /// There is none.
    pub fn newest(&self, role: &'static str, architecture: &'static str) -> Result<(Entry, File), Error> {
        let with_file = |entry: &Entry| Some((entry.clone(), entry.files.get(role)?.clone()));
        let listed = self.feed.channel(CHANNEL, architecture);
        listed.into_iter().find_map(with_file).ok_or(Error::NotListed(role, architecture))
    }

    /// The content of a listed file.
    ///
    /// # Errors
    /// The download fails, or differs from what the feed has signed.
    pub async fn download(&mut self, file: &File) -> Result<Vec<u8>, Error> {
        let bytes_max = usize::try_from(file.size_bytes).unwrap_or(usize::MAX);
        let bytes = self.client.read(Some(&file.name), bytes_max).await?.bytes;
        match Sha256::of(&bytes) == file.sha256 {
            true => Ok(bytes),
            false => Err(BadFeed::Mismatch(file.name.clone()).into()),
        }
    }
}
