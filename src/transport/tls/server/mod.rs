//! The server side of TLS, with certificate files or a cluster key.
//!
//! Certificates, keys, CAs and revocations are read anew when their files
//! change. No handshake is resumed: each one looks at the revocations as they
//! are.

mod refused;
mod suites;
mod verify;

use std::io;
use std::path::PathBuf;
use std::sync::Arc;

use proa_key::Role;
use rustls::server::NoServerSessionStorage;
use rustls::{CommonState, ServerConfig};
use tokio::io::AsyncWriteExt as _;
use tokio_rustls::TlsAcceptor;

use refused::Refusals;

use crate::Socket;
use crate::tls::{ClientTls, Door, Fresh, Guest, HANDSHAKE_RECORD, Stream, TlsError, common_name, identity};
pub use suites::{Versions, check_suites, check_version};

/// The common name in the certificate that a client has proved to have.
///
/// In the extensions of its requests when `--client-cert-auth` is on; the JSON
/// gateway must not pass it on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientName(pub String);

/// TLS among members.
#[derive(Clone, Debug, Default)]
pub struct PeerTls {
    /// For those that dial this member.
    pub server: Option<Arc<ServerTls>>,
    /// For dialing others.
    pub client: Option<ClientTls>,
}

/// The store's own user who may do everything. Source: etcd's `rootUser`.
const ROOT: &str = "root";
/// What somebody hears who speaks HTTP where TLS is wanted. Source: Go's `net/http`.
const PLAIN_ANSWER: &[u8] =
    b"HTTP/1.0 400 Bad Request\r\n\r\nClient sent an HTTP request to an HTTPS server.\n";

/// What a listener shows and whom it lets in.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ServerRules {
    /// The member's certificate, with the chain to its CA.
    pub certificate: PathBuf,
    /// Its key.
    pub key: PathBuf,
    /// The CAs that clients' certificates must come from; without one nobody
    /// is asked for a certificate.
    pub trusted_ca: Option<PathBuf>,
    /// Certificates that were revoked.
    pub revoked: Option<PathBuf>,
    /// The common names that are let in; all when empty.
    pub allowed_names: Vec<String>,
    /// The host names of which a certificate must be valid for one; empty for none.
    pub allowed_hosts: Vec<String>,
    /// Cipher suites of TLS 1.2 by name; all good ones when empty.
    pub cipher_suites: Vec<String>,
    /// Which versions are spoken.
    pub versions: Versions,
    /// Whether requests carry a [`ClientName`].
    pub names_clients: bool,
    /// What is spoken inside, for ALPN: empty when that is not negotiated.
    pub protocols: Vec<Vec<u8>>,
}

/// Shakes hands with those who dial.
#[derive(Clone, Debug)]
pub struct ServerTls {
    way: Way,
    refusals: Arc<Refusals>,
}

/// By what somebody is let in.
#[derive(Clone, Debug)]
enum Way {
    /// By certificates that people have made.
    Files { config: Arc<Fresh<ServerConfig>>, names_clients: bool, takes_plain: bool },
    /// By the cluster's key.
    Key(Door),
}

/// Who has come in, and on what.
#[derive(Debug)]
pub struct Caller {
    /// The connection.
    pub stream: Stream<Socket>,
    /// What he may do here, beside what the store's own users are asked for.
    pub role: Role,
    /// Who he is to the store, if he has shown a certificate that counts for it.
    pub name: Option<ClientName>,
    /// Until when he may stay, if the cluster's key says that.
    pub guest: Option<Guest>,
}

impl Caller {
    /// Somebody of whom no cluster's key says anything.
    pub fn unasked(stream: Stream<Socket>, name: Option<ClientName>) -> Self {
        Self { stream, role: Role::Machine, name, guest: None }
    }

    fn invited(stream: Stream<Socket>, guest: Guest) -> Self {
        let (role, name) = (guest.role, guest.name.clone());
        // To the store's own users who may do everything is its root.
        let name = if role.is_root() { Some(ROOT.to_owned()) } else { name };
        let name = name.filter(|_| matches!(stream, Stream::Tls(_))).map(ClientName);
        Self { stream, role, name, guest: Some(guest) }
    }
}

impl From<Door> for ServerTls {
    fn from(door: Door) -> Self {
        Self::by(Way::Key(door))
    }
}

impl ServerTls {
    /// Reads the files for the first time.
    ///
    /// # Errors
    /// The file that cannot be used, and why.
    pub fn new(rules: ServerRules) -> Result<Self, TlsError> {
        let mut files = vec![rules.certificate.clone(), rules.key.clone()];
        files.extend(rules.trusted_ca.iter().chain(&rules.revoked).cloned());
        let names_clients = rules.names_clients;
        let config = Arc::new(Fresh::new(files, move || server_config(&rules))?);
        Ok(Self::by(Way::Files { config, names_clients, takes_plain: false }))
    }

    /// Lets in who belongs to the cluster with the key in this file.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn closed(key_file: PathBuf, protocols: Vec<Vec<u8>>) -> Result<Self, TlsError> {
        Door::new(key_file, protocols).map(Self::from)
    }

    fn by(way: Way) -> Self {
        Self { way, refusals: Arc::default() }
    }

    /// Whether a cluster's key says who is let in, whatever the URLs of listeners say.
    pub fn is_closed(&self) -> bool {
        matches!(self.way, Way::Key(_))
    }

    /// The same for a listener that serves those without TLS, too.
    pub fn taking_plain(&self) -> Self {
        let mut all = self.clone();
        if let Way::Files { takes_plain, .. } = &mut all.way {
            *takes_plain = true;
        }
        all
    }

    /// Performs the handshake and logs a refusal. [`crate::listener::Ticket::handshake`] bounds it.
    ///
    /// # Errors
    /// What the connection or the client's certificate lacks.
    pub async fn accept(&self, stream: Socket) -> io::Result<Caller> {
        let from = stream.peer().ok();
        // A TCP health check sends nothing. Logging it would use up the rate limit, and hide real refusals.
        let has_input = stream.peek().await?.is_some();
        let shaken = self.shake(stream).await;
        if let (Err(error), Some(from)) = (&shaken, from.filter(|_| has_input)) {
            self.refusals.tell(from, error);
        }
        shaken
    }

    async fn shake(&self, mut stream: Socket) -> io::Result<Caller> {
        let (config, names_clients, takes_plain) = match &self.way {
            Way::Files { config, names_clients, takes_plain } => (config, *names_clients, *takes_plain),
            Way::Key(door) => {
                let (stream, guest) = door.accept(stream).await?;
                return Ok(Caller::invited(stream, guest));
            }
        };
        let first = stream.peek().await?;
        if first != Some(HANDSHAKE_RECORD) {
            if takes_plain {
                return Ok(Caller::unasked(Stream::Plain(stream), None));
            }
            if first.is_some_and(|first| first.is_ascii_uppercase()) {
                stream.write_all(PLAIN_ANSWER).await?;
            }
            return Err(io::Error::new(io::ErrorKind::InvalidData, "tls: the client does not use TLS"));
        }
        let stream = TlsAcceptor::from(config.get()).accept(stream).await?;
        let name = names_clients.then(|| client_name(stream.get_ref().1)).flatten();
        Ok(Caller::unasked(Stream::Tls(Box::new(stream.into())), name))
    }
}

fn client_name(connection: &CommonState) -> Option<ClientName> {
    let certificate = connection.peer_certificates()?.first()?;
    common_name(certificate).map(ClientName)
}

fn server_config(rules: &ServerRules) -> Result<ServerConfig, TlsError> {
    let provider = Arc::new(suites::provider(&rules.cipher_suites)?);
    let builder = ServerConfig::builder_with_provider(Arc::clone(&provider))
        .with_protocol_versions(rules.versions.list())
        .map_err(TlsError::Library)?;
    let builder = match &rules.trusted_ca {
        None => builder.with_no_client_auth(),
        Some(ca) => builder.with_client_cert_verifier(verify::clients(rules, ca, provider)?),
    };
    let mut config = builder.with_cert_resolver(identity(&rules.certificate, &rules.key)?);
    config.alpn_protocols.clone_from(&rules.protocols);
    // A resumed handshake would let in whose certificate was revoked since.
    config.session_storage = Arc::new(NoServerSessionStorage {});
    config.send_tls13_tickets = 0;
    Ok(config)
}
