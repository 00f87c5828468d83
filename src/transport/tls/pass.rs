//! What opens a closed cluster: on its machines the cluster's key, for people a file of
//! their own.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use proa_base::{machine, text, utc::utc};
use proa_key::{Identity, Keys};
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, UnixTime};
use rustls::sign::{CertifiedKey, SingleCertAndKey};

use super::known::Known;
use super::x509::Certificate;
use super::{Roots, TlsError, TlsFiles, certificates, identity, provider};

/// Where somebody has his file, below his home folder.
const AT_HOME: &str = ".config/proa/identity";

/// The variable with the content of an identity file, optionally in base64.
pub const CREDENTIAL: &str = "PROA_CREDENTIAL";
/// The path that stands for [`CREDENTIAL`], so that the private key is never written to a disk.
pub const CREDENTIAL_PATH: &str = "$PROA_CREDENTIAL";

/// Starts the first line of an identity from the machine API, which lists the cluster's addresses.
pub const ENDPOINTS: &str = "Endpoints: ";

/// Removes all but the last of the replies that were appended to a private key.
fn last_reply(mut bytes: Vec<u8>) -> Vec<u8> {
    let starts = || bytes.windows(ENDPOINTS.len());
    let is_start = |it: &[u8]| it == ENDPOINTS.as_bytes();
    if let Some((first, last)) = starts().position(is_start).zip(starts().rposition(is_start)) {
        bytes.drain(first..last);
    }
    bytes
}

/// The content of a file, or of [`CREDENTIAL`].
///
/// # Errors
/// The file cannot be read, or the variable is neither PEM nor base64.
pub fn read_identity(path: &Path) -> Result<Vec<u8>, TlsError> {
    if path != CREDENTIAL_PATH {
        return std::fs::read(path)
            .map(last_reply)
            .map_err(|source| TlsError::Read { path: path.to_owned(), source });
    }
    let text = std::env::var(CREDENTIAL).unwrap_or_default();
    if text.contains("-----BEGIN ") {
        return Ok(text.into_bytes());
    }
    let want = "the line that `proactl identity issue --ci` has printed";
    let decoded = BASE64_STANDARD.decode(String::from_iter(text.split_whitespace()));
    decoded.map_err(|_| TlsError::Content { path: path.to_owned(), want })
}

/// What opens a closed cluster to who dials its machines.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pass {
    /// The file of the cluster's key, on one of its machines.
    Machine(PathBuf),
    /// The same for the programs of a machine, which reach the store at this address of it. The
    /// last field is the stack, if they are replicas.
    Programs(PathBuf, String, Option<String>),
    /// The file of a person, as `proa-key person` makes it.
    Person(PathBuf),
}

/// A pass as it is at the moment.
pub(super) struct Opened {
    pub roots: Roots,
    pub identity: Arc<SingleCertAndKey>,
    /// Whether who has no key is believed as well.
    pub takes_open: bool,
}

impl Pass {
    /// With this, and where the URL says `http` also without, whoever is asked: people may
    /// ask other clusters, too, which may be open.
    pub fn for_people(self) -> TlsFiles {
        TlsFiles { may_be_plain: true, ..self.into() }
    }

    /// The pass of this machine; `None` if its cluster is open, or this is no machine of one.
    ///
    /// # Errors
    /// There is a key, and it cannot be read.
    pub fn of_machine() -> Result<Option<Self>, TlsError> {
        let path = machine::key_file();
        match File::open(&path) {
            Ok(_) => Ok(Some(Self::Machine(path))),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(source) => Err(TlsError::Read { path, source }),
        }
    }

    /// The pass of whoever runs a command here: the file that he names, by a flag or by
    /// `PROA_IDENTITY`, or has in his home folder. Else he is the machine, if he is its root.
    ///
    /// # Errors
    /// There is one, and it cannot be read.
    pub fn of_user(named: Option<String>) -> Result<Option<Self>, TlsError> {
        let variable = |name| std::env::var(name).ok().filter(|value| !value.is_empty());
        if let Some(path) = named.or_else(|| variable("PROA_IDENTITY")) {
            return Ok(Some(Self::Person(path.into())));
        }
        let at_home = variable("HOME").map(|home| PathBuf::from(home).join(AT_HOME));
        if let Some(path) = at_home.filter(|path| path.exists()) {
            return Ok(Some(Self::Person(path)));
        }
        match Self::of_machine() {
            Err(TlsError::Read { source, .. }) if source.kind() == io::ErrorKind::PermissionDenied => {
                Ok(None)
            }
            pass => pass,
        }
    }

    /// The file that it comes from.
    pub fn file(&self) -> &Path {
        match self {
            Self::Machine(path) | Self::Programs(path, ..) | Self::Person(path) => path,
        }
    }

    pub(super) fn open(&self) -> Result<Opened, TlsError> {
        let keys = match self {
            Self::Machine(path) | Self::Programs(path, ..) => read_keys(path)?,
            Self::Person(path) => {
                // His own certificate comes first, and then that of the CA.
                let mut chain = certificates(path)?;
                let roots = Roots::of(chain.split_off(1));
                refuse_old(path, &chain[0])?;
                // A key rotation may replace the file between the reads of its key and its certificate.
                let identity = identity(path, path).or_else(|_| identity(path, path))?;
                return Ok(Opened { roots, identity, takes_open: false });
            }
        };
        let authorities = authorities(&keys);
        let own = &authorities[0];
        let identity = match self {
            Self::Programs(_, address, stack) => {
                shown_always(&own.authority.program(address, &own_id(), stack.as_deref()))?
            }
            Self::Machine(_) | Self::Person(_) => own.client(&own_name())?,
        };
        Ok(Opened { roots: roots(&authorities), identity, takes_open: keys.takes_open })
    }
}

/// Says what to do instead of having each machine refuse a file that has ended.
fn refuse_old(path: &Path, certificate: &CertificateDer<'_>) -> Result<(), TlsError> {
    let until_s = Certificate::of(certificate).and_then(|shown| u64::try_from(shown.not_after_s).ok());
    let now_s = UnixTime::now().as_secs();
    match until_s.filter(|until_s| *until_s < now_s) {
        None => Ok(()),
        Some(until_s) => Err(TlsError::Setting(format!(
            "{} expired on {}, and this computer's clock says {}; ask an operator for a new one, \
             from `proactl identity issue` or `proa-key issue`",
            path.display(),
            utc(until_s),
            utc(now_s)
        ))),
    }
}

/// The keys in the file of a machine.
///
/// # Errors
/// A file that cannot be read or has something else in it.
pub fn read_keys(path: &Path) -> Result<Keys, TlsError> {
    let bytes = std::fs::read(path).map_err(|source| TlsError::Read { path: path.to_owned(), source })?;
    // What is no text is no key either.
    let text = text::decode(&bytes).unwrap_or_else(|_| "?".to_owned());
    text.parse().map_err(|error| TlsError::Setting(format!("{}: {error}", path.display())))
}

/// The authorities of all keys that are believed, this machine's own first.
pub(super) fn authorities(keys: &Keys) -> Vec<Arc<Known>> {
    keys.all().map(Known::of).collect()
}

/// What these authorities vouch for.
pub(super) fn roots(authorities: &[Arc<Known>]) -> Roots {
    Roots::of(authorities.iter().map(|known| known.authority.certificate().into()).collect())
}

/// What this machine is called in its certificates.
pub(super) fn own_name() -> String {
    let name = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    name.trim().to_owned()
}

/// This machine's ID in its client certificates, by which it is refused once it is retired.
pub(super) fn own_id() -> String {
    std::fs::read_to_string("/etc/machine-id").unwrap_or_default().trim().to_owned()
}

/// An identity as the library shows it to whoever is dialed.
pub(super) fn shown_always(identity: &Identity) -> Result<Arc<SingleCertAndKey>, TlsError> {
    Ok(Arc::new(CertifiedKey::clone(&*certified(identity)?).into()))
}

/// An identity as the library shows it.
pub(super) fn certified(identity: &Identity) -> Result<Arc<CertifiedKey>, TlsError> {
    let key = PrivatePkcs8KeyDer::from(identity.key.clone());
    let key = provider().key_provider.load_private_key(key.into()).map_err(TlsError::Library)?;
    let chain = identity.chain.iter().cloned().map(CertificateDer::from).collect();
    Ok(Arc::new(CertifiedKey::new(chain, key)))
}
