//! The door of a closed cluster: who dials one of its machines shows by TLS that he belongs.
//!
//! The key enables TLS per port, regardless of the URL scheme. Member lists keep their `http` URLs, so enabling
//! authentication needs no membership change.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use proa_base::{net, projects::Projects};
use proa_key::kept::{self, CrossSigned};
use proa_key::{ClusterKey, IdentityRecord, MACHINE_HOST, RETIRED_MACHINE, Role, ShutOut, Sighting};
use proa_key::{certificate_fingerprint, key_of_authority, made_unix_s};
use rustls::ServerConfig;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert, WebPkiClientVerifier};
use rustls::sign::CertifiedKey;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio_rustls::TlsAcceptor;

use super::identities::{is_revoked, note_seen};
use super::kept::{Kept, KeptVerifier};
use super::keys::door_provider;
use super::known::Known;
use super::pass::{Pass, authorities, certified, own_name, read_keys, roots};
use super::sweep::Sweeper;
use super::x509::Certificate;
use super::{Fresh, Stream, TlsError, VERSIONS, common_name, organization, provider};
use crate::Socket;
use crate::reject::{Reason, reject};

/// The first byte of every TLS connection: a handshake record. Source: RFC
/// 8446, section 5.1.
pub const HANDSHAKE_RECORD: u8 = 22;
/// What somebody hears who speaks HTTP without TLS.
const CLOSED: &str = "client certificate required: use an https:// endpoint and pass --identity FILE (create one with \
     `proa-key issue`)";

/// Shakes hands with those who dial. The key is read anew when its file changes.
#[derive(Clone, Debug)]
pub struct Door {
    open: Arc<Fresh<Open>>,
    sweeper: Arc<Sweeper>,
    /// Whether the server behind it limits requests to the caller's projects.
    knows_projects: bool,
}

/// The door as it is at the moment.
#[derive(Debug)]
struct Open {
    config: Arc<ServerConfig>,
    takes_open: bool,
    /// The trusted keys, and the cached revocation list.
    kept: Arc<Kept>,
}

/// Who has come in.
#[derive(Clone, Debug)]
pub struct Guest {
    /// What he may do.
    pub role: Role,
    /// His name, if he has shown one.
    pub name: Option<String>,
    /// The projects of a role that is limited to some.
    pub projects: Option<Projects>,
    /// The stack of a replica whose connection another machine relays.
    pub stack: Option<String>,
    /// The name that a machine has in the revocation list once it is retired.
    retired_name: Option<String>,
    why: Why,
    door: Door,
}

/// Why somebody was let in.
#[derive(Clone, Debug)]
enum Why {
    /// He is on this machine.
    Here,
    /// The cluster was open.
    Open,
    /// He has shown a certificate.
    Shown { key: String, fingerprint: String, made_unix_s: u64, until_unix_s: i64 },
}

/// The file beside that of the key with the people who were shut out.
pub fn out_file(key_file: &Path) -> PathBuf {
    key_file.with_extension("out")
}

/// Waits until who is at the other end may not stay any more. Of others than a door's guests
/// nobody asks.
pub async fn until_out(guest: Option<&Guest>) {
    // A local connection stays valid.
    let Some(guest) = guest.filter(|it| !matches!(it.why, Why::Here)) else {
        return std::future::pending().await;
    };
    if guest.may_stay() {
        guest.door.sweeper.until_out(guest).await;
    }
}

impl Guest {
    /// The inventory's entry for a user's identity.
    pub fn record(&self) -> Option<(IdentityRecord, Sighting)> {
        let Why::Shown { key, fingerprint, made_unix_s, until_unix_s } = self.why.clone() else {
            return None;
        };
        let name = self.name.clone().filter(|_| self.role.is_user())?;
        let expires_unix_s = until_unix_s.try_into().ok()?;
        let record = IdentityRecord { name, role: self.role, issued_unix_s: made_unix_s, expires_unix_s };
        Some((record, Sighting::Presented { key, fingerprint }))
    }

    /// Whether its certificate is from a cluster key that is no longer trusted.
    pub(crate) fn has_retired_key(&self) -> bool {
        matches!(&self.why, Why::Shown { key, fingerprint, .. } if !self.door.open.get().kept.trusts(key, fingerprint))
    }

    pub(super) fn may_stay(&self) -> bool {
        let open = self.door.open.get();
        match &self.why {
            Why::Here => true,
            Why::Open => open.takes_open,
            Why::Shown { key, fingerprint, made_unix_s, until_unix_s } => {
                let now = UnixTime::now().as_secs();
                let is_out = |name: &str, made_unix_s| {
                    open.kept.list.has(name, made_unix_s, now) || is_revoked(name, made_unix_s, now)
                };
                open.kept.trusts(key, fingerprint)
                    && i64::try_from(now).is_ok_and(|now| now <= *until_unix_s)
                    && !match self.role.is_user() {
                        false => self.retired_name.as_deref().is_some_and(|it| is_out(it, 0)),
                        true => is_out(self.name.as_deref().unwrap_or_default(), *made_unix_s),
                    }
            }
        }
    }
}

impl Door {
    /// The door that the key in this file opens. `protocols` are spoken behind it, for ALPN.
    ///
    /// # Errors
    /// A file that cannot be used, and why.
    pub fn new(key_file: PathBuf, protocols: Vec<Vec<u8>>) -> Result<Self, TlsError> {
        let make = {
            let key_file = key_file.clone();
            move || Open::read(&key_file, &protocols)
        };
        let files = vec![out_file(&key_file), key_file];
        Fresh::new(files, make).map(|open| Self {
            open: Arc::new(open),
            sweeper: Arc::default(),
            knows_projects: false,
        })
    }

    /// The same door, which also admits the roles that are limited to projects. Its server must enforce that limit.
    #[must_use]
    pub fn with_projects(self) -> Self {
        Self { knows_projects: true, ..self }
    }

    /// The door that lets others in by the key of this pass, without a choice of protocols.
    ///
    /// # Errors
    /// As [`Self::new`].
    pub fn of(pass: &Pass) -> Result<Self, TlsError> {
        Self::new(pass.file().to_owned(), Vec::new())
    }

    /// Finds out who has dialed. Programs of this machine and its containers need not say
    /// who they are; for that they are less.
    ///
    /// # Errors
    /// He has no business here, or the connection has ended.
    pub async fn accept(&self, mut stream: Socket) -> io::Result<(Stream<Socket>, Guest)> {
        let open = self.open.get();
        let first = stream.peek().await?;
        if first == Some(HANDSHAKE_RECORD) {
            let mut stream = TlsAcceptor::from(Arc::clone(&open.config)).accept(stream).await?;
            let shown = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let guest = shown.and_then(|shown| self.guest(shown));
            let guest = guest.ok_or_else(|| refused("the client certificate has no role"))?;
            if !guest.may_stay() {
                let name = guest.name.unwrap_or_default();
                let (text, advice) = match guest.retired_name {
                    Some(_) => (
                        format!("the machine {} was retired", name.escape_debug()),
                        "install it again, or run `proactl key readmit`",
                    ),
                    None => (
                        format!("the client certificate of {} was revoked", name.escape_debug()),
                        "an operator can issue a new one with `proactl identity issue`",
                    ),
                };
                reject(&mut stream, Reason::Forbidden, &format!("{text}; {advice}")).await;
                return Err(refused(&text));
            }
            if guest.role.has_projects() && !self.knows_projects {
                let text = format!("permission denied: the {} role cannot use this port", guest.role);
                reject(&mut stream, Reason::Forbidden, &text).await;
                return Err(refused(&text));
            }
            guest.record().into_iter().for_each(note_seen);
            return Ok((Stream::Tls(Box::new(stream.into())), guest));
        }
        let (role, why) = match &stream {
            _ if open.takes_open => (Role::Machine, Why::Open),
            // It may be mounted into a container.
            Socket::Unix(_) => (Role::Program, Why::Here),
            Socket::Tcp(_) if stream.is_from_here() => (Role::Program, Why::Here),
            Socket::Tcp(_) => return Err(require_tls(&mut stream).await),
        };
        Ok((
            Stream::Plain(stream),
            Guest {
                role,
                name: None,
                projects: None,
                stack: None,
                retired_name: None,
                why,
                door: self.clone(),
            },
        ))
    }

    fn guest(&self, certificate: &CertificateDer<'_>) -> Option<Guest> {
        let role = Role::of_certificate(&organization(certificate)?)?;
        let shown = Certificate::of(certificate)?;
        let why = Why::Shown {
            key: key_of_authority(&shown.issuer_name()?)?.to_owned(),
            fingerprint: certificate_fingerprint(certificate),
            made_unix_s: made_unix_s(shown.serial),
            until_unix_s: shown.not_after_s,
        };
        let projects =
            if role.has_projects() { Some(shown.organizational_unit()?.parse().ok()?) } else { None };
        let stack = shown.organizational_unit().filter(|_| role == Role::Program);
        let id = match role {
            Role::Machine => shown.organizational_unit(),
            Role::Program => shown.subject_serial_number(),
            Role::Operator | Role::Viewer | Role::Deployer | Role::ProjectViewer | Role::App => None,
        };
        let retired_name = id.map(|id| format!("{RETIRED_MACHINE}{id}"));
        Some(Guest {
            role,
            name: common_name(certificate),
            projects,
            stack,
            retired_name,
            why,
            door: self.clone(),
        })
    }
}

/// Tells a plaintext client that the cluster requires TLS, and returns the error for the log.
pub async fn require_tls<S: AsyncRead + AsyncWrite + Unpin>(stream: &mut S) -> io::Error {
    reject(stream, Reason::TlsRequired, CLOSED).await;
    refused("the client does not use TLS, but this cluster requires authentication")
}

fn refused(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::PermissionDenied, format!("tls: {why}"))
}

impl Open {
    fn read(key_file: &Path, protocols: &[Vec<u8>]) -> Result<Self, TlsError> {
        let keys = read_keys(key_file)?;
        let bad = |error| TlsError::Setting(format!("tls: {error}"));
        let mut authorities = authorities(&keys);
        let verifier = WebPkiClientVerifier::builder_with_provider(roots(&authorities).anchors(), provider());
        let verifier = verifier.build().map_err(|error| bad(error.to_string()))?;
        let list = ShutOut::parse(&std::fs::read_to_string(out_file(key_file)).unwrap_or_default());
        let kept = Arc::new(Kept { keys: keys.all().map(ClusterKey::cluster).collect(), list });
        let verifier = Arc::new(KeptVerifier::new(verifier, Arc::clone(&kept)));
        let builder = ServerConfig::builder_with_provider(door_provider()).with_protocol_versions(VERSIONS);
        let builder = builder.map_err(TlsError::Library)?.with_client_cert_verifier(verifier);
        let shown = Shown::new(authorities.swap_remove(0), kept::chain(&kept.list, &keys.own.cluster()))?;
        let mut config = builder.with_cert_resolver(Arc::new(shown));
        config.alpn_protocols = protocols.to_vec();
        // A resumed handshake would let in whose key is not believed any more.
        config.session_storage = Arc::new(NoServerSessionStorage {});
        config.send_tls13_tickets = 0;
        Ok(Self { config: Arc::new(config), takes_open: keys.takes_open, kept })
    }
}

/// What the machine shows. Programs of others look for the host that they have dialed, so
/// the certificate is good for every address that the machine has, and for the name that
/// the client says, whatever people call the machine.
#[derive(Debug)]
struct Shown {
    own: Arc<Known>,
    name: String,
    hosts: Vec<String>,
    chain: Vec<CrossSigned>,
    usual: Arc<CertifiedKey>,
}

/// The chain takes the place of the self-signed CA certificate, at which OpenSSL would stop.
fn with_chain(mut shown: Arc<CertifiedKey>, chain: &[CrossSigned]) -> Arc<CertifiedKey> {
    if !chain.is_empty() {
        Arc::make_mut(&mut shown).cert.splice(1.., chain.iter().map(|it| it.certificate.clone().into()));
    }
    shown
}

impl Shown {
    fn new(own: Arc<Known>, chain: Vec<CrossSigned>) -> Result<Self, TlsError> {
        let name = own_name();
        // What cannot be listed is dialed by name, or by one of our own programs.
        let locals = net::locals().unwrap_or_default();
        let mut hosts: Vec<String> = locals.iter().map(|local| local.address.to_string()).collect();
        hosts.extend(["127.0.0.1", "::1", "localhost", &name].map(str::to_owned));
        hosts.sort();
        hosts.dedup();
        let usual = with_chain(certified(&own.authority.machine(&name, &hosts))?, &chain);
        Ok(Self { own, name, hosts, chain, usual })
    }
}

impl ResolvesServerCert for Shown {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let is_known = |host: &str| host == MACHINE_HOST || self.hosts.iter().any(|known| known == host);
        match hello.server_name().filter(|host| !is_known(host)) {
            None => Some(Arc::clone(&self.usual)),
            Some(host) => {
                let hosts = [self.hosts.as_slice(), &[host.to_owned()]].concat();
                Some(with_chain(
                    certified(&self.own.authority.machine(&self.name, &hosts)).ok()?,
                    &self.chain,
                ))
            }
        }
    }
}
