//! TLS as one who dials speaks it: whom it trusts and who it says it is.
//!
//! Files are read anew when they change, so that a certificate can be replaced
//! below a running process.

mod door;
mod error;
mod fresh;
pub mod identities;
mod kept;
mod keys;
mod known;
mod p521;
mod pass;
mod private_key;
mod refusal;
pub mod request_signature;
mod roots;
pub mod server;
mod signature;
mod stream;
mod sweep;
mod trust;
pub mod x509;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proa_base::url::Url;
use proa_key::MACHINE_HOST;
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName};
use rustls::{ClientConfig, ClientConnection, StreamOwned, SupportedProtocolVersion};
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsConnector;

pub use door::{Door, Guest, HANDSHAKE_RECORD, out_file, require_tls, until_out};
use error::explained;
use error::speaks_no_tls;
pub use error::{TlsError, in_words, is_untrusted, with_remedy};
pub use fresh::{Fresh, STALE_FOR};
pub use keys::{identity, provider};
pub use pass::{CREDENTIAL, CREDENTIAL_PATH, ENDPOINTS, Pass, read_identity, read_keys};
pub use roots::Roots;
pub use signature::{verify_tls12, verify_tls13};
pub use stream::{BlockingStream, Stream};
pub use x509::{common_name, organization};

/// Where Debian and most others keep the certificates that a system trusts.
const SYSTEM_CAS: &str = "/etc/ssl/certs/ca-certificates.crt";
/// Names another file than [`SYSTEM_CAS`]; as OpenSSL and Go have it.
const SYSTEM_CAS_VARIABLE: &str = "SSL_CERT_FILE";

/// What a connection to a member is made with.
#[derive(Clone, Debug, Default)]
pub struct TlsFiles {
    /// What opens a closed cluster. It says whom to trust and who we are, so the next four
    /// do not count, and members are reached by TLS whatever their URLs say.
    pub pass: Option<Pass>,
    /// The CAs whose certificates are trusted; the system's when there is none.
    pub trusted_ca: Option<PathBuf>,
    /// Our own certificate, with the chain to its CA, and its key.
    pub identity: Option<(PathBuf, PathBuf)>,
    /// Whether anybody is believed: encrypted, not authenticated.
    pub trusts_anybody: bool,
    /// The name that certificates must have, when it is not the host dialed.
    pub server_name: Option<String>,
    /// What is spoken inside, for ALPN: empty when that is not negotiated.
    pub protocols: Vec<Vec<u8>>,
    /// Whether a URL of `http` may lead out of the closed cluster, to who speaks no TLS:
    /// people may ask anybody.
    pub may_be_plain: bool,
}

impl From<Pass> for TlsFiles {
    fn from(pass: Pass) -> Self {
        Self { pass: Some(pass), ..Self::default() }
    }
}

/// Makes TLS connections; clones share the files.
#[derive(Clone, Debug)]
pub struct ClientTls {
    files: Arc<Fresh<Read>>,
    server_name: Option<String>,
    has_pass: bool,
    may_be_plain: bool,
}

/// What the files say at the moment.
#[derive(Debug)]
struct Read {
    config: Arc<ClientConfig>,
    /// Whether a member that speaks no TLS is believed as well.
    takes_open: bool,
}

impl ClientTls {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// The file that cannot be used, and why.
    pub fn new(files: TlsFiles) -> Result<Self, TlsError> {
        let (has_pass, may_be_plain) = (files.pass.is_some(), files.may_be_plain);
        let server_name = if has_pass { Some(MACHINE_HOST.to_owned()) } else { files.server_name.clone() };
        let mut paths: Vec<PathBuf> = files.trusted_ca.iter().cloned().collect();
        paths.extend(files.pass.iter().map(|pass| pass.file().to_owned()));
        if let Some((certificate, key)) = &files.identity {
            paths.extend([certificate.clone(), key.clone()]);
        }
        let files = Arc::new(Fresh::new(paths, move || client_config(&files))?);
        Ok(Self { files, server_name, has_pass, may_be_plain })
    }

    /// The configuration for a connection made now.
    pub fn config(&self) -> Arc<ClientConfig> {
        Arc::clone(&self.files.get().config)
    }

    /// Whether a pass says when TLS is spoken, and not the scheme of a URL.
    pub fn has_pass(&self) -> bool {
        self.has_pass
    }

    /// Whether TLS is spoken with who is at this URL.
    pub fn is_for(&self, url: &Url) -> bool {
        url.encrypted || self.has_pass
    }

    /// Whether who is at this URL may also be asked without TLS, after it has failed: a
    /// cluster that is being closed has members without its key.
    pub fn forgives(&self, url: &Url, error: &io::Error) -> bool {
        !url.encrypted && speaks_no_tls(error) && (self.may_be_plain || self.files.get().takes_open)
    }

    /// The name to find in the certificate of whoever is at `authority` (`host:port`).
    ///
    /// # Errors
    /// A host that is neither a name nor an address.
    pub fn name_of(&self, authority: &str) -> Result<ServerName<'static>, TlsError> {
        let host = authority.rsplit_once(':').map_or(authority, |(host, _)| host);
        let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
        let name = self.server_name.as_deref().unwrap_or(host).to_owned();
        ServerName::try_from(name.clone()).map_err(|_| TlsError::BadName { name })
    }

    /// Shakes hands with whoever is at `authority`, on a connection to it.
    ///
    /// # Errors
    /// What went wrong with the connection or was wrong with a certificate.
    pub async fn connect<S>(&self, authority: &str, stream: S) -> std::io::Result<Stream<S>>
    where
        S: AsyncRead + AsyncWrite + Unpin,
    {
        let name = self.name_of(authority).map_err(std::io::Error::other)?;
        let stream = TlsConnector::from(self.config()).connect(name, stream).await.map_err(explained)?;
        Ok(Stream::Tls(Box::new(stream.into())))
    }

    /// As [`Self::connect`], for a thread that may block. The connection's own
    /// timeouts bound the handshake.
    ///
    /// # Errors
    /// As [`Self::connect`].
    pub fn connect_blocking(
        &self,
        authority: &str,
        mut stream: socket2::Socket,
    ) -> std::io::Result<BlockingStream> {
        let name = self.name_of(authority).map_err(std::io::Error::other)?;
        let mut connection = ClientConnection::new(self.config(), name).map_err(std::io::Error::other)?;
        while connection.is_handshaking() {
            connection.complete_io(&mut stream).map_err(explained)?;
        }
        Ok(BlockingStream::Client(Box::new(StreamOwned::new(connection, stream))))
    }
}

/// TLS 1.3 and then 1.2; older ones are broken and not in the library.
pub const VERSIONS: &[&SupportedProtocolVersion] = &[&rustls::version::TLS13, &rustls::version::TLS12];

fn client_config(files: &TlsFiles) -> Result<Read, TlsError> {
    let provider = provider();
    let builder = ClientConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(VERSIONS)
        .map_err(TlsError::Library)?;
    let builder = builder.dangerous();
    if let Some(pass) = &files.pass {
        let opened = pass.open()?;
        let trusted = trust::Trusted::new(opened.roots, provider)?.of_pass(pass);
        let builder = builder.with_custom_certificate_verifier(Arc::new(trusted));
        let mut config = builder.with_client_cert_resolver(opened.identity);
        config.alpn_protocols.clone_from(&files.protocols);
        return Ok(Read { config: Arc::new(config), takes_open: opened.takes_open });
    }
    let builder = if files.trusts_anybody {
        builder.with_custom_certificate_verifier(Arc::new(trust::Anybody { provider }))
    } else {
        let roots = match &files.trusted_ca {
            Some(path) => Roots::read(path)?,
            None => system_roots()?,
        };
        builder.with_custom_certificate_verifier(Arc::new(trust::Trusted::new(roots, provider)?))
    };
    let mut config = match &files.identity {
        None => builder.with_no_client_auth(),
        Some((certificate, key)) => builder.with_client_cert_resolver(identity(certificate, key)?),
    };
    config.alpn_protocols.clone_from(&files.protocols);
    Ok(Read { config: Arc::new(config), takes_open: false })
}

/// The certificates of a PEM file, at least one.
///
/// # Errors
/// A file that cannot be read or holds none.
pub fn certificates(path: &Path) -> Result<Vec<CertificateDer<'static>>, TlsError> {
    let found: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(&read(path)?)
        .map(|item| item.map(CertificateDer::into_owned))
        .collect();
    match found {
        Ok(found) if !found.is_empty() => Ok(found),
        Ok(_) | Err(_) => Err(TlsError::Content { path: path.to_owned(), want: "a PEM certificate" }),
    }
}

/// The first private key of a PEM file: PKCS#8, PKCS#1 or SEC1, not encrypted.
///
/// # Errors
/// A file that cannot be read or holds none.
pub fn private_key(path: &Path) -> Result<PrivateKeyDer<'static>, TlsError> {
    PrivateKeyDer::from_pem_slice(&read(path)?)
        .map_err(|_| TlsError::Content { path: path.to_owned(), want: "an unencrypted PEM private key" })
}

/// The CAs that the system trusts.
fn system_roots() -> Result<Roots, TlsError> {
    let path = std::env::var_os(SYSTEM_CAS_VARIABLE).filter(|path| !path.is_empty());
    let path = path.map_or_else(|| PathBuf::from(SYSTEM_CAS), PathBuf::from);
    Roots::read_usable(&path).map_err(|_| TlsError::NoRoots { path })
}

/// Reads a PEM file, which Windows may have saved as UTF-16 or with a byte order mark.
fn read(path: &Path) -> Result<Vec<u8>, TlsError> {
    Ok(pem_text(&read_identity(path)?))
}

/// Files that were concatenated have a byte order mark at each joint.
fn pem_text(bytes: &[u8]) -> Vec<u8> {
    proa_base::text::decode_any(bytes).replace('\u{feff}', "").into_bytes()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    #[test]
    fn the_name_is_the_host_unless_another_is_given() {
        let files = TlsFiles { trusts_anybody: true, ..TlsFiles::default() };
        let other = TlsFiles { server_name: Some("etcd.local".to_owned()), ..files.clone() };
        #[rustfmt::skip]
        let rows = [
            (&files, "node:2379",      "node"),
            (&files, "127.0.0.1:2379", "127.0.0.1"),
            (&files, "[::1]:2379",     "::1"),
            (&other, "127.0.0.1:2379", "etcd.local"),
        ];
        for (files, authority, want) in rows {
            let name = ClientTls::new(files.clone()).unwrap().name_of(authority).unwrap();
            assert_eq!(name.to_str(), want, "{authority}");
        }
        assert!(ClientTls::new(files).unwrap().name_of("a b:1").is_err());
    }

    #[test]
    fn an_identity_is_read_however_it_was_saved() {
        let authority = proa_key::Authority::new(&proa_key::ClusterKey::from_random([1; 16]));
        let made = authority.program("10.0.0.1:2379", "", None);
        let marked = format!("\u{feff}{}", made.pem.replace('\n', "\r\n"));
        let wide = |bytes: fn(u16) -> [u8; 2]| marked.encode_utf16().flat_map(bytes).collect::<Vec<u8>>();
        let rows = [
            ("UTF-8 with a BOM", marked.clone().into_bytes()),
            ("concatenated", marked.replace("\n-----BEGIN", "\n\u{feff}-----BEGIN").into_bytes()),
            ("UTF-16LE", wide(u16::to_le_bytes)),
            ("UTF-16BE", wide(u16::to_be_bytes)),
        ];
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("identity");
        for (name, bytes) in rows {
            std::fs::write(&path, bytes).unwrap();
            let chain: Vec<Vec<u8>> = certificates(&path).unwrap().iter().map(|der| der.to_vec()).collect();
            assert_eq!(chain, made.chain, "{name}");
            ClientTls::new(Pass::Person(path.clone()).into()).expect(name);
        }
    }

    #[test]
    fn a_file_that_cannot_be_used_is_named() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ca.pem");
        let files = TlsFiles { trusted_ca: Some(path.clone()), ..TlsFiles::default() };
        let error = ClientTls::new(files.clone()).unwrap_err();
        assert_eq!(error.to_string(), format!("cannot read {}", path.display()));
        std::fs::write(&path, "no certificate").unwrap();
        let error = ClientTls::new(files).unwrap_err();
        assert_eq!(error.to_string(), format!("{} does not contain a PEM certificate", path.display()));
    }
}
