//! Downloads from a feed's web server.
//!
//! Unlike the updater's own requests these follow redirects, as static hosts need, but only to HTTPS.

use http::{Method, Response, header};
use http_body_util::Full;
use hyper::body::Incoming;
use proa_update_model::metadata::feed::FILE;

use crate::http::{Download, Http, HttpError, Url, request};

/// GitHub needs two.
const REDIRECTS_MAX: usize = 5;
const URL_BYTES_MAX: usize = 1024;

/// The URL of a feed file. One that does not end in `.json` names the feed's directory.
///
/// # Errors
/// It is not an HTTP URL, or has credentials or a query.
pub fn normalize(text: &str) -> Result<String, String> {
    // Viewers see the URL, and the other files are requested without its query.
    let url = Url::parse(text).ok().filter(|_| !text.contains(['?', '#']) && text.len() <= URL_BYTES_MAX);
    let url = url.ok_or("expected https://HOST/PATH, without credentials or a query")?;
    Ok(match url.target.path.ends_with(".json") {
        true => text.to_owned(),
        false => format!("{}/{FILE}", text.trim_end_matches('/')),
    })
}

/// A failed download.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A redirect leads to something other than HTTPS.
    #[error("{from} redirects to \"{to:.200}\", which is not HTTPS")]
    InsecureRedirect {
        /// The requested URL.
        from: String,
        /// The target, without its query.
        to: String,
    },
    /// The redirects do not end.
    #[error("{0} redirects more than {REDIRECTS_MAX} times")]
    TooManyRedirects(String),
    /// The URL in the store is not one.
    #[error(transparent)]
    Url(#[from] proa_transport::web::BadTarget),
    /// Any other failure.
    #[error(transparent)]
    Http(#[from] HttpError),
}

/// A small file, and the time of its server.
pub struct Document {
    /// The content.
    pub bytes: Vec<u8>,
    /// The response's `Date`.
    pub server_unix_s: Option<u64>,
}

/// A client of one feed.
pub struct Client {
    http: Http,
    url: String,
}

impl Client {
    /// `url` is a result of [`normalize`].
    pub fn new(http: Http, url: &str) -> Self {
        Self { http, url: url.to_owned() }
    }

    /// Reads the feed itself, or the file `name` beside it.
    ///
    /// # Errors
    /// The request fails, or the file has more than `bytes_max` bytes.
    pub async fn read(&mut self, name: Option<&str>, bytes_max: usize) -> Result<Document, Error> {
        let (url, response) = self.get(name).await?;
        let date = response.headers().get(header::DATE).and_then(|it| it.to_str().ok());
        let date = date
            .and_then(|it| httpdate::parse_http_date(it).ok()?.duration_since(std::time::UNIX_EPOCH).ok());
        let mut download = Download::new(&url, response.into_body(), bytes_max as u64, &self.http)?;
        let mut bytes = Vec::new();
        while let Some(part) = download.next().await? {
            bytes.extend_from_slice(&part);
        }
        Ok(Document { bytes, server_unix_s: date.map(|it| it.as_secs()) })
    }

    /// Starts to download a file beside the feed.
    ///
    /// # Errors
    /// The request fails, or announces more than `size_bytes` bytes.
    pub async fn open(&mut self, name: &str, size_bytes: u64) -> Result<Download, Error> {
        let (url, response) = self.get(Some(name)).await?;
        Ok(Download::new(&url, response.into_body(), size_bytes, &self.http)?)
    }

    async fn get(&mut self, name: Option<&str>) -> Result<(Url, Response<Incoming>), Error> {
        // S3 reads a plus in a path as a space.
        let first = name.map_or_else(|| self.url.clone(), |name| join(&self.url, &name.replace('+', "%2B")));
        let mut url = Url::parse(&first)?;
        for _ in 0..=REDIRECTS_MAX {
            let mut request = request(Method::GET, &url).body(Full::default()).expect("the URL was parsed");
            // A signed URL covers the host as other clients send it, without the default port.
            let (authority, port) =
                (url.target.url.address.authority(), if url.target.url.encrypted { ":443" } else { ":80" });
            if let Some(Ok(host)) = authority.strip_suffix(port).map(str::parse) {
                request.headers_mut().insert(header::HOST, host);
            }
            match self.http.send(&url, request).await {
                Err(HttpError::Redirect { to, .. }) => url = redirect(&url, &to)?,
                response => return Ok((url, response?)),
            }
        }
        Err(Error::TooManyRedirects(first))
    }
}

/// The target of a redirect. Its query, often a temporary credential, is left out of messages.
fn redirect(from: &Url, location: &str) -> Result<Url, Error> {
    let to = join(&from.text, location);
    let shown = to.split('?').next().unwrap_or_default().to_owned();
    match Url::parse(&to) {
        Ok(url) if url.target.url.encrypted => Ok(Url { text: shown, ..url }),
        Ok(_) | Err(_) => Err(Error::InsecureRedirect { from: from.to_string(), to: shown }),
    }
}

/// Resolves a reference against a URL that has no query (RFC 3986, 5.2). The server resolves dot segments.
fn join(base: &str, reference: &str) -> String {
    let (scheme, rest) = base.split_once("://").unwrap_or_default();
    if reference.split(['/', '?']).next().is_some_and(|it| it.contains(':')) {
        reference.to_owned()
    } else if reference.starts_with("//") {
        format!("{scheme}:{reference}")
    } else if reference.starts_with('/') {
        format!("{scheme}://{}{reference}", rest.split('/').next().unwrap_or_default())
    } else {
        format!("{scheme}://{}/{reference}", rest.rsplit_once('/').map_or(rest, |it| it.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_feeds_url_names_its_file_or_its_directory() {
        for (text, want) in [
            ("https://h", Some("https://h/feed.json")),
            ("https://h.json/", Some("https://h.json/feed.json")),
            ("http://h/a/b.json", Some("http://h/a/b.json")),
            ("https://me:secret@h/", None),
            ("https://h/?token=1", None),
            ("h/feed.json", None),
        ] {
            assert_eq!(normalize(text).ok().as_deref(), want, "{text}");
        }
    }

    #[test]
    fn a_redirect_leads_only_to_https() {
        #[rustfmt::skip]
        let rows = [
            ("https://h/a/f", "https://cdn/x?sig=1", Some(("https://cdn/x", "/x?sig=1"))),
            ("https://h/a/f", "//cdn/x",             Some(("https://cdn/x", "/x"))),
            ("https://h/a/f", "/x?to=http://b",      Some(("https://h/x",   "/x?to=http://b"))),
            ("https://h/a/f", "x",                   Some(("https://h/a/x", "/a/x"))),
            ("http://h/f",    "https://h/f",         Some(("https://h/f",   "/f"))),
            ("https://h/f",   "http://h/f",          None),
            ("https://h/f",   "unixs:///run/a",      None),
            ("http://h/f",    "/g",                  None),
        ];
        for (from, location, want) in rows {
            let to = redirect(&Url::parse(from).expect("a URL"), location).ok();
            assert_eq!(to.as_ref().map(|it| (&*it.text, &*it.target.path)), want, "{location}");
        }
    }
}
