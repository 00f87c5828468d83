//! HTTP/1 for those who ask: the one way to a server for all programs, directly or through a
//! proxy.

pub mod ask;
mod proxy;
mod target;

use std::io;

use http::{HeaderValue, Request, Response, Uri, header};
use hyper::body::{Body, Incoming};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use proa_base::url::{Address, HostPort, Url};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use proxy::Proxy;
pub use proxy::{BadProxy, Proxies};
pub use target::{BadTarget, Target};

use crate::socket::Socket;
use crate::tls::{ClientTls, Stream, TlsFiles};

/// Longest answer of a proxy to CONNECT: a status and a few headers.
const MAX_HEAD_BYTES: usize = 8 << 10;

/// Why a server was not reached; nothing was asked.
#[derive(Debug, thiserror::Error)]
pub enum Unreached {
    /// Nobody listens there, or the proxy does not lead there.
    #[error(transparent)]
    Dial(io::Error),
    /// Whoever is there does not speak TLS, or is not to be asked.
    #[error(transparent)]
    Shake(io::Error),
}

impl From<Unreached> for io::Error {
    fn from((Unreached::Dial(error) | Unreached::Shake(error)): Unreached) -> Self {
        error
    }
}

/// A way to a server, on which nothing was said yet.
#[derive(Debug)]
pub struct Line {
    stream: Stream<Stream<Socket>>,
    relay: Option<Relay>,
}

/// What a proxy must hear that passes requests on, and not just bytes.
#[derive(Clone, Debug)]
struct Relay {
    origin: String,
    authorization: Option<HeaderValue>,
}

impl Line {
    /// Reaches the server at `url`, with `tls` if the URL or a closed cluster asks for it.
    ///
    /// # Errors
    /// [`Unreached`].
    ///
    /// # Panics
    /// If the URL asks for TLS and there are no settings for it.
    pub async fn open(url: &Url, tls: Option<&ClientTls>, proxies: &Proxies) -> Result<Self, Unreached> {
        let encrypted = url.encrypted || tls.is_some_and(|tls| tls.is_for(url));
        let opened = Self::open_by(&Url { encrypted, ..url.clone() }, tls, proxies).await;
        match (opened, tls) {
            (Err(Unreached::Shake(error)), Some(tls)) if tls.forgives(url, &error) => {
                Self::open_by(url, None, proxies).await
            }
            (opened, _) => opened,
        }
    }

    async fn open_by(url: &Url, tls: Option<&ClientTls>, proxies: &Proxies) -> Result<Self, Unreached> {
        let bad = |error: BadProxy| Unreached::Dial(io::Error::other(error));
        let (below, relay) = match proxies.of(url).map_err(bad)? {
            None => (Stream::Plain(Socket::connect(&url.address).await.map_err(Unreached::Dial)?), None),
            Some(proxy) => {
                let reached = through(&proxy, url).await;
                let named = |error| io::Error::other(format!("proxy {}: {error}", proxy.url()));
                let stream = reached.map_err(|error| Unreached::Dial(named(error)))?;
                let origin = format!("http://{}", url.address.authority());
                let relay = Relay { origin, authorization: proxy.authorization };
                (stream, (!url.encrypted).then_some(relay))
            }
        };
        let stream = match url.encrypted {
            false => Stream::Plain(below),
            true => {
                let tls = tls.expect("who asks by TLS has settings for it");
                tls.connect(&url.address.authority(), below).await.map_err(Unreached::Shake)?
            }
        };
        Ok(Self { stream, relay })
    }

    /// Begins a conversation, with `how` it is read.
    ///
    /// # Errors
    /// The connection has ended.
    pub async fn talk<B>(self, how: &http1::Builder) -> hyper::Result<Talk<B>>
    where
        B: Body + Send + 'static,
        B::Data: Send,
        B::Error: Into<Box<dyn std::error::Error + Send + Sync>>,
    {
        let (sender, connection) = how.handshake(TokioIo::new(self.stream)).await?;
        // Its end is seen by the reader of the answer.
        tokio::spawn(connection);
        Ok(Talk { sender, relay: self.relay })
    }
}

/// A conversation with a server.
#[derive(Debug)]
pub struct Talk<B> {
    sender: http1::SendRequest<B>,
    relay: Option<Relay>,
}

impl<B: Body + 'static> Talk<B> {
    /// Sends a request, whose URI is a path and whose headers name the host.
    ///
    /// # Errors
    /// The connection has ended, or what comes is no HTTP.
    pub async fn ask(&mut self, mut request: Request<B>) -> hyper::Result<Response<Incoming>> {
        if let Some(Relay { origin, authorization }) = &self.relay {
            // Source: RFC 9112, 3.2.2.
            let whole = format!("{origin}{}", request.uri()).parse::<Uri>();
            *request.uri_mut() = whole.expect("an origin and a path make a URI");
            if let Some(authorization) = authorization {
                request.headers_mut().insert(header::PROXY_AUTHORIZATION, authorization.clone());
            }
        }
        self.sender.send_request(request).await
    }
}

/// Reaches `proxy`, and has it connect to `url` if TLS is spoken there.
async fn through(proxy: &Proxy, url: &Url) -> io::Result<Stream<Socket>> {
    let address = Address::Tcp(proxy.at.clone());
    let socket = Socket::connect(&address).await?;
    let mut stream = match proxy.encrypted {
        false => Stream::Plain(socket),
        true => {
            let files = TlsFiles { protocols: vec![b"http/1.1".to_vec()], ..TlsFiles::default() };
            let tls = ClientTls::new(files).map_err(io::Error::other)?;
            tls.connect(&address.authority(), socket).await?
        }
    };
    if let (true, Some(there)) = (url.encrypted, url.address.tcp()) {
        tunnel(&mut stream, there, proxy.authorization.as_ref()).await?;
    }
    Ok(stream)
}

/// Has a proxy connect `stream` to `there`. Source: RFC 9110, 9.3.6.
async fn tunnel(
    stream: &mut Stream<Socket>,
    there: &HostPort,
    authorization: Option<&HeaderValue>,
) -> io::Result<()> {
    let mut request = format!("CONNECT {there} HTTP/1.1\r\nHost: {there}\r\n").into_bytes();
    if let Some(authorization) = authorization {
        request.extend([b"Proxy-Authorization: ", authorization.as_bytes(), b"\r\n"].concat());
    }
    request.extend(b"\r\n");
    stream.write_all(&request).await?;
    stream.flush().await?;
    let mut head = Vec::new();
    // What comes behind the head belongs to the other end: byte by byte up to it.
    while !head.ends_with(b"\r\n\r\n") {
        if head.len() == MAX_HEAD_BYTES {
            return Err(io::Error::other("the response headers are too long"));
        }
        head.push(stream.read_u8().await?);
    }
    let head = String::from_utf8_lossy(&head);
    let status = head.lines().next().unwrap_or_default();
    match status.split_whitespace().nth(1) {
        Some(code) if code.starts_with('2') => Ok(()),
        Some("407") => Err(io::Error::other(
            "proxy authentication failed; specify credentials as http://NAME:PASSWORD@HOST:PORT",
        )),
        Some(_) | None => {
            Err(io::Error::other(format!("the proxy responded with {status:?} to CONNECT {there}")))
        }
    }
}
