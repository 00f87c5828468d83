//! Resources that a provisioning file names by URL, and their verification.

use serde::{Deserialize, Serialize};
use sha2::{Digest, Sha256, Sha512};

use crate::{Result, encoding, reader::Field};

/// A resource to download.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Remote {
    /// An HTTP or HTTPS URL.
    pub url: String,
    /// Request headers.
    pub headers: Vec<(String, String)>,
    /// Whether the body is compressed.
    pub gzip: bool,
    /// `sha256-HEX` or `sha512-HEX` of the decompressed body.
    pub hash: Option<String>,
    /// Additional trusted CAs, as PEM.
    pub authorities: Vec<String>,
    /// The URL of the proxy to use.
    pub proxy: Option<String>,
    /// The limit for the download, including retries.
    pub timeout_s: Option<u64>,
}

impl Remote {
    pub(crate) fn new(url: &str) -> Result<Self, String> {
        let remote = Self { url: url.to_owned(), ..Self::default() };
        let is_http = url.starts_with("http://") || url.starts_with("https://");
        if !is_http
            || remote.address().0.is_empty()
            || url.contains(|it: char| it.is_whitespace() || it.is_control())
        {
            return Err("expected an http:// or https:// URL without spaces".to_owned());
        }
        Ok(remote)
    }

    /// `HOST[:PORT]` and the path.
    pub(crate) fn address(&self) -> (&str, &str) {
        let rest =
            self.url.split_once("://").unwrap_or_default().1.split(['?', '#']).next().unwrap_or_default();
        let (authority, path) = rest.split_at(rest.find('/').unwrap_or(rest.len()));
        (authority.rsplit('@').next().unwrap_or_default(), path)
    }

    /// The URL for messages, without credentials and query.
    pub fn name(&self) -> String {
        let (host, path) = self.address();
        format!("{}://{host}{path}", self.url.split(':').next().unwrap_or_default())
    }

    pub(crate) fn add_header(&mut self, name: &str, value: &Field) -> Result {
        if name.is_empty() || !name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it)) {
            return Err(value.error("expected a header name of letters, digits and hyphens"));
        }
        self.headers.extend(value.line()?.map(|value| (name.to_owned(), value.to_owned())));
        Ok(())
    }

    /// Decompresses and verifies a downloaded body.
    ///
    /// # Errors
    /// The content is larger than `max_bytes`, is not valid gzip data, or has another hash.
    pub fn decode(&self, body: Vec<u8>, max_bytes: usize) -> Result<Vec<u8>, String> {
        if body.len() > max_bytes {
            return Err(format!("the data is larger than {max_bytes} bytes"));
        }
        let content = if self.gzip { encoding::gunzip(&body, max_bytes)? } else { body };
        let Some(expected) = &self.hash else { return Ok(content) };
        let actual = match expected.starts_with("sha256-") {
            true => format!("sha256-{}", encoding::hex(&Sha256::digest(&content))),
            false => format!("sha512-{}", encoding::hex(&Sha512::digest(&content))),
        };
        match actual.eq_ignore_ascii_case(expected) {
            true => Ok(content),
            false => Err(format!("hash mismatch: expected {expected}, but the content has {actual}")),
        }
    }
}
