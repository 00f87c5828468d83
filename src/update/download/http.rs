//! HTTP as the updater speaks it: one request a connection, plainly or with TLS,
//! no redirects, and a limit on everything that the other side decides.

use std::{fmt, io, path::PathBuf, time::Duration};

use http::{Method, Request, Response, StatusCode, header};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::{
    body::{Body as _, Bytes, Incoming},
    client::conn::http1,
};
use proa_transport::tls::{ClientTls, TlsError, TlsFiles, is_untrusted};
use proa_transport::web::{BadTarget, Line, Proxies, Target};
use proa_update_model::payload::MAGIC;
use tokio::time::{Instant, timeout};

/// For name, connection and TLS handshake together.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// For the head of an answer. A server that has to ask its store first needs a
/// second or two.
const HEAD_TIMEOUT: Duration = Duration::from_secs(30);
/// For the reason of a refusal to come, and how long it may be.
const SAID_TIMEOUT: Duration = Duration::from_secs(2);
const SAID_BYTES_MAX: usize = 16 << 10;
/// What is to be done about a proxy that lets only some in.
const PROXY_PASSWORD: &str =
    ": proxy authentication failed; specify credentials as update.proxy=http://NAME:PASSWORD@HOST:PORT";
/// The slowest transfer that is waited for: a slot's worth of 60 MiB takes four
/// hours then, which nobody wants to have longer.
pub const SLOWEST_BYTES_PER_S: u64 = 4 << 10;
/// What hyper reads ahead: small, for memory.
const READ_BUFFER_BYTES: usize = 64 << 10;

/// A URL of what is spoken here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Url {
    pub(crate) text: String,
    pub(crate) target: Target,
}

impl Url {
    /// Reads a URL. User names and passwords in it are refused.
    ///
    /// # Errors
    /// [`BadTarget`].
    pub fn parse(text: &str) -> Result<Self, BadTarget> {
        match Target::parse(text)? {
            target if target.url.address.tcp().is_some() => Ok(Self { text: text.to_owned(), target }),
            _ => Err(BadTarget::new(text)),
        }
    }
}

impl fmt::Display for Url {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str(&self.text)
    }
}

/// Why there is no answer, or none that can be used.
#[derive(Debug, thiserror::Error)]
pub enum HttpError {
    /// Nobody is reached there.
    #[error("cannot reach {url}")]
    Connect {
        /// Where.
        url: String,
        /// What the system or TLS said.
        source: io::Error,
    },
    /// The CAs cannot be used.
    #[error("cannot set up TLS")]
    Tls(#[from] TlsError),
    /// The connection ended before the answer did.
    #[error("lost the connection to {url}")]
    Lost {
        /// Where.
        url: String,
        /// What happened.
        source: hyper::Error,
    },
    /// It takes too long.
    #[error("{url} {what}")]
    Slow {
        /// Where.
        url: String,
        /// What took too long.
        what: &'static str,
    },
    /// The server sends elsewhere. What it names is not asked: who may say where
    /// updates come from is the machine's settings and the update server alone.
    #[error("{url} redirects to {:?} ({status}), but redirects are not followed", &to[..to.floor_char_boundary(200)])]
    Redirect {
        /// Where.
        url: String,
        /// The status.
        status: u16,
        /// Whereto.
        to: String,
    },
    /// The server says no.
    #[error("{url} responded with {status}{said}")]
    Status {
        /// Where.
        url: String,
        /// The status.
        status: u16,
        /// What else, behind a colon.
        said: String,
    },
    /// The answer is longer than it may be.
    #[error("the response from {url} is larger than {most} bytes")]
    TooLong {
        /// Where.
        url: String,
        /// What it may be.
        most: u64,
    },
    /// The response is another document, such as the login page of a proxy or a CDN.
    #[error("{url} returned {got} instead of {want}; check for a login page or a proxy in front of it")]
    Unexpected {
        /// The requested URL.
        url: String,
        /// The content type and length of the response.
        got: String,
        /// The expected document.
        want: String,
    },
    /// The server sends another part than was asked for.
    #[error("{url} returned {got} instead of the requested {want}")]
    Range {
        /// Where.
        url: String,
        /// What it sends.
        got: String,
        /// What was asked for.
        want: String,
    },
}

/// The settings of a client.
#[derive(Clone, Debug)]
pub struct Options {
    /// The trusted CAs; the system's if there is none.
    pub ca_file: Option<PathBuf>,
    /// The setting that names that file, for the error about an untrusted certificate.
    pub ca_setting: &'static str,
    /// The proxies.
    pub proxies: Proxies,
    /// The time for which a transfer may stay below [`SLOWEST_BYTES_PER_S`].
    pub stall_after: Duration,
    /// A callback before each step, with the time that the step may wait on purpose.
    pub on_progress: fn(Duration),
}

/// Makes requests.
#[derive(Clone, Debug)]
pub struct Http {
    options: Options,
    tls: Option<ClientTls>,
}

/// The first line of what comes with a refusal, for people; nothing where that is a page
/// or does not come at once.
async fn said(body: Incoming) -> String {
    let whole = timeout(SAID_TIMEOUT, Limited::new(body, SAID_BYTES_MAX).collect()).await;
    let Ok(Ok(whole)) = whole else { return String::new() };
    let text = String::from_utf8_lossy(&whole.to_bytes()).into_owned();
    let line: String = text.trim().lines().next().unwrap_or_default().chars().take(200).collect();
    let is_plain = !line.is_empty() && !line.starts_with('<') && !line.contains(char::is_control);
    if is_plain { format!(": {line}") } else { String::new() }
}

impl Http {
    /// A client that has not connected yet.
    pub fn new(options: Options) -> Self {
        Self { options, tls: None }
    }

    /// TLS is set up when it is first needed: the system's CAs cost a megabyte.
    fn tls(&mut self) -> Result<&ClientTls, TlsError> {
        if self.tls.is_none() {
            let files = TlsFiles { trusted_ca: self.options.ca_file.clone(), ..TlsFiles::default() };
            self.tls = Some(ClientTls::new(files)?);
        }
        Ok(self.tls.as_ref().expect("just made"))
    }

    async fn connect(&mut self, url: &Url) -> Result<Line, HttpError> {
        let ca_setting = self.options.ca_setting;
        let failed = |source: io::Error| {
            let source = match is_untrusted(&source) {
                true => io::Error::other(format!("{source} (specify trusted CAs with {ca_setting}=FILE)")),
                false => source,
            };
            HttpError::Connect { url: url.to_string(), source }
        };
        let tls = if url.target.url.encrypted { Some(self.tls()?.clone()) } else { None };
        let connecting = Line::open(&url.target.url, tls.as_ref(), &self.options.proxies);
        match timeout(CONNECT_TIMEOUT, connecting).await {
            Ok(connected) => connected.map_err(|error| failed(error.into())),
            Err(_) => Err(failed(io::ErrorKind::TimedOut.into())),
        }
    }

    /// Sends one request; the answer with its body still to come.
    pub(crate) async fn send(
        &mut self,
        url: &Url,
        request: Request<Full<Bytes>>,
    ) -> Result<Response<Incoming>, HttpError> {
        (self.options.on_progress)(Duration::ZERO);
        let line = self.connect(url).await?;
        let lost = |source| HttpError::Lost { url: url.to_string(), source };
        let exchange = async {
            let mut builder = http1::Builder::new();
            builder.max_buf_size(READ_BUFFER_BYTES);
            line.talk(&builder).await?.ask(request).await
        };
        let answer = match timeout(HEAD_TIMEOUT, exchange).await {
            Ok(answer) => answer.map_err(lost)?,
            Err(_) => return Err(HttpError::Slow { url: url.to_string(), what: "is not responding" }),
        };
        let status = answer.status();
        if status.is_redirection() {
            let to = answer.headers().get(header::LOCATION);
            let to = to.map(|to| String::from_utf8_lossy(to.as_bytes()).into_owned());
            let (url, to) = (url.to_string(), to.unwrap_or_default());
            return Err(HttpError::Redirect { url, status: status.as_u16(), to });
        }
        if !status.is_success() {
            let said = match status {
                StatusCode::PROXY_AUTHENTICATION_REQUIRED => PROXY_PASSWORD.to_owned(),
                _ => said(answer.into_body()).await,
            };
            return Err(HttpError::Status { url: url.to_string(), status: status.as_u16(), said });
        }
        Ok(answer)
    }

    /// Sends `body` and reads an answer of at most `most` bytes.
    ///
    /// # Errors
    /// [`HttpError`].
    pub async fn post(
        &mut self,
        url: &Url,
        headers: &[(&str, String)],
        body: String,
        most: usize,
    ) -> Result<Vec<u8>, HttpError> {
        let request = headers
            .iter()
            .fold(request(Method::POST, url), |request, (name, value)| request.header(*name, value))
            .header(header::CONTENT_TYPE, "text/xml")
            .body(Full::new(body.into()))
            .expect("a URL that was parsed makes a request");
        let answer = self.send(url, request).await?;
        let is_page = content_type(&answer).to_ascii_lowercase().contains("html");
        let unexpected = unexpected(url, &answer, "an Omaha response".to_owned());
        let mut body = Download::new(url, answer.into_body(), most as u64, self)?;
        let mut bytes = Vec::new();
        while let Some(part) = body.next().await? {
            bytes.extend_from_slice(&part);
        }
        // Some servers label every response as HTML.
        if is_page && !String::from_utf8_lossy(&bytes).contains("<response") {
            return Err(unexpected);
        }
        Ok(bytes)
    }

    /// Asks for the bytes of `url`, which has `size` of them, from `from` up to `end` (not
    /// included). A server that does not know ranges also sends what is behind them.
    ///
    /// A response that announces another size, or starts without a payload's magic number, is
    /// [`HttpError::Unexpected`]. Its bytes must not reach the hash checks, which blame the release.
    ///
    /// # Errors
    /// [`HttpError`].
    pub async fn get(&mut self, url: &Url, from: u64, end: u64, size: u64) -> Result<Download, HttpError> {
        let want = format!("bytes={from}-{}", end.saturating_sub(1));
        let request = request(Method::GET, url)
            .header(header::RANGE, &want)
            .body(Full::default())
            .expect("a URL that was parsed makes a request");
        let answer = self.send(url, request).await?;
        let wrong = |got: String| HttpError::Range { url: url.to_string(), got, want: want.clone() };
        let (skip, most, total) = match answer.status() {
            StatusCode::PARTIAL_CONTENT => {
                let range = answer.headers().get(header::CONTENT_RANGE);
                let range = range.and_then(|range| range.to_str().ok()).unwrap_or_default();
                if !range.starts_with(&format!("bytes {from}-")) {
                    return Err(wrong(range.chars().take(100).collect()));
                }
                (0, end - from, range.rsplit_once('/').and_then(|(_, total)| total.parse().ok()))
            }
            StatusCode::OK => (from, size, answer.body().size_hint().exact()),
            other => return Err(wrong(other.to_string())),
        };
        let unexpected = unexpected(url, &answer, format!("a payload of {size} bytes"));
        if total.is_some_and(|total| total != size) {
            return Err(unexpected);
        }
        let mut download = Download::new(url, answer.into_body(), most, self)?;
        download.skip = skip;
        download.magic = (skip == from).then_some((MAGIC, unexpected));
        Ok(download)
    }
}

fn content_type(answer: &Response<Incoming>) -> String {
    let value = answer.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    value.unwrap_or("content without a type").chars().take(100).collect()
}

fn unexpected(url: &Url, answer: &Response<Incoming>, want: String) -> HttpError {
    let range = answer.headers().get(header::CONTENT_RANGE).and_then(|range| range.to_str().ok());
    let total = range.and_then(|range| range.rsplit_once('/')?.1.parse().ok());
    let length = total.or(answer.body().size_hint().exact());
    let length = length.map_or_else(|| "unknown length".to_owned(), |length| format!("{length} bytes"));
    HttpError::Unexpected { url: url.to_string(), got: format!("{} of {length}", content_type(answer)), want }
}

pub(crate) fn request(method: Method, url: &Url) -> http::request::Builder {
    Request::builder()
        .method(method)
        .uri(&url.target.path)
        .header(header::HOST, url.target.url.address.authority())
        .header(header::USER_AGENT, concat!("update_engine/", env!("CARGO_PKG_VERSION")))
}

/// The body of an answer, which has to keep to a size and a speed.
pub struct Download {
    url: String,
    body: Incoming,
    most: u64,
    left: u64,
    skip: u64,
    /// The bytes that the body must continue with, and the error if it does not.
    magic: Option<(&'static [u8], HttpError)>,
    stall_after: Duration,
    on_progress: fn(Duration),
    window_began: Instant,
    window_bytes: u64,
}

impl Download {
    pub(crate) fn new(url: &Url, body: Incoming, most: u64, http: &Http) -> Result<Self, HttpError> {
        let Options { stall_after, on_progress, .. } = http.options;
        let url = url.to_string();
        // An announced length that is too large is refused before a byte is read.
        if body.size_hint().exact().is_some_and(|announced| announced > most) {
            return Err(HttpError::TooLong { url, most });
        }
        let window_began = Instant::now();
        Ok(Self {
            url,
            body,
            most,
            left: most,
            skip: 0,
            magic: None,
            stall_after,
            on_progress,
            window_began,
            window_bytes: 0,
        })
    }

    /// The next bytes; `None` at the end of the body.
    ///
    /// # Errors
    /// [`HttpError`]: also when less than [`SLOWEST_BYTES_PER_S`] come over a
    /// whole window, or more than was allowed.
    pub async fn next(&mut self) -> Result<Option<Bytes>, HttpError> {
        loop {
            let slow = |url: &String| HttpError::Slow { url: url.clone(), what: "is sending too slowly" };
            (self.on_progress)(self.stall_after);
            let window_ends = self.window_began + self.stall_after;
            let frame = match tokio::time::timeout_at(window_ends, self.body.frame()).await {
                Ok(None) => return Ok(None),
                Ok(Some(Ok(frame))) => frame,
                Ok(Some(Err(source))) => return Err(HttpError::Lost { url: self.url.clone(), source }),
                Err(_) => {
                    let least = SLOWEST_BYTES_PER_S * self.stall_after.as_millis() as u64 / 1000;
                    if self.window_bytes < least {
                        return Err(slow(&self.url));
                    }
                    (self.window_began, self.window_bytes) = (Instant::now(), 0);
                    continue;
                }
            };
            let Ok(mut bytes) = frame.into_data() else { continue };
            if let Some((magic, unexpected)) = self.magic.take() {
                let (now, later) = magic.split_at(magic.len().min(bytes.len()));
                if !bytes.starts_with(now) {
                    return Err(unexpected);
                }
                self.magic = (!later.is_empty()).then_some((later, unexpected));
            }
            let count = bytes.len() as u64;
            self.left = self
                .left
                .checked_sub(count)
                .ok_or_else(|| HttpError::TooLong { url: self.url.clone(), most: self.most })?;
            self.window_bytes += count;
            let skipped = self.skip.min(count);
            self.skip -= skipped;
            drop(bytes.split_to(skipped as usize));
            if !bytes.is_empty() {
                return Ok(Some(bytes));
            }
        }
    }

    /// The time that the receiver takes does not count against the sender.
    pub fn resume_clock(&mut self) {
        (self.window_began, self.window_bytes) = (Instant::now(), 0);
    }
}
