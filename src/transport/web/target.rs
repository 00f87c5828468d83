//! URLs of servers that speak HTTP.

use http::Uri;
use proa_base::url::{self, Address, HostPort, Url};

/// What a URL leads to.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Target {
    /// The server.
    pub url: Url,
    /// What is asked of it: path and query.
    pub path: String,
}

/// A text that is no [`Target`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("bad URL {0:?}: expected http://HOST[:PORT]/PATH or https://HOST[:PORT]/PATH")]
pub struct BadTarget(String);

impl BadTarget {
    /// What was given instead, cut where it is long.
    pub fn new(text: &str) -> Self {
        Self(text.chars().take(200).collect())
    }
}

impl Target {
    /// Reads a URL of `http`, `https` or, without a path, `unix` and `unixs`. A port that is not
    /// given is the scheme's own. User names and passwords in it are refused.
    ///
    /// # Errors
    /// [`BadTarget`].
    pub fn parse(text: &str) -> Result<Self, BadTarget> {
        let bad = || BadTarget::new(text);
        if text.starts_with("unix") {
            let url = url::parse(text).map_err(|_| bad())?;
            return Ok(Self { url, path: "/".to_owned() });
        }
        let uri: Uri = text.parse().map_err(|_| bad())?;
        let (encrypted, usual_port) = match uri.scheme_str() {
            Some("http") => (false, 80),
            Some("https") => (true, 443),
            Some(_) | None => return Err(bad()),
        };
        let authority = uri.authority().ok_or_else(bad)?;
        let host = authority.host();
        // A port may be written that is no number of 16 bits, or none at all.
        let given = authority.as_str().get(host.len()..).filter(|_| !authority.as_str().contains('@'));
        let port = match given.ok_or_else(bad)? {
            "" => usual_port,
            given => given.strip_prefix(':').and_then(|port| port.parse().ok()).ok_or_else(bad)?,
        };
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        if host.is_empty() || port == 0 {
            return Err(bad());
        }
        let path = uri.path_and_query().map_or("/", http::uri::PathAndQuery::as_str);
        let path = if path.starts_with('/') { path.to_owned() } else { format!("/{path}") };
        let address = Address::Tcp(HostPort { host: host.to_owned(), port });
        Ok(Self { url: Url { encrypted, address }, path })
    }

    /// Whether only a server is named, and nothing of it.
    pub fn is_bare(&self) -> bool {
        self.path == "/"
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_url_has_a_host_and_a_known_scheme() {
        #[rustfmt::skip]
        let rows = [
            ("http://update.example/v1/update/", "plain update.example:80 /v1/update/"),
            ("https://update.example",           "encrypted update.example:443 /"),
            ("HTTPS://update.example:8443?a=b",  "encrypted update.example:8443 /?a=b"),
            ("http://127.0.0.1:8000/a?b=c",      "plain 127.0.0.1:8000 /a?b=c"),
            ("http://[::1]:8000/",               "plain [::1]:8000 /"),
            ("http://[::1]/",                    "plain [::1]:80 /"),
            ("unix:///run/fleet.sock",           "plain /run/fleet.sock /"),
        ];
        for (text, want) in rows {
            let Target { url, path } = Target::parse(text).expect(text);
            let kind = if url.encrypted { "encrypted" } else { "plain" };
            assert_eq!(format!("{kind} {} {path}", url.address), want, "{text}");
        }
        #[rustfmt::skip]
        let bad = [
            "", "update.example", "update.example:80", "ftp://x/", "http://", "http://user:pw@x/", "http:///x",
            "http://x /", "http://x:99999", "http://x:0", "http://x:", "http://:80", "unix://",
        ];
        for text in bad {
            assert!(Target::parse(text).is_err(), "{text:?}");
        }
    }
}
