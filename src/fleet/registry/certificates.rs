//! Validation of certificates, and the network daemon's access to the secrets that hold them.

use std::{net::Ipv4Addr, sync::Arc, time::UNIX_EPOCH};

use base64::{
    Engine,
    prelude::{BASE64_STANDARD, BASE64_URL_SAFE_NO_PAD},
};
use proa_fleet_model::{
    cluster::Cluster,
    registry::{PREFIX, Revision},
    service::{
        catalog::Catalog,
        certificates::Certificate,
        records::{SecretId, SecretRecord},
    },
    txn::{Op, Txn},
};
use rustls::{
    pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject},
    sign::CertifiedKey,
};
use x509_parser::{
    oid_registry as oid,
    prelude::{GeneralName, ParsedExtension, X509Certificate, parse_x509_certificate},
    public_key::PublicKey,
};

use crate::{
    config::Config,
    secrets::Vault,
    store::{Place, Store},
};

/// A certificate must fit into one command of HAProxy's runtime API.
const MAX_PEM_BYTES: usize = 24 << 10;

/// A failure of the store or of encryption.
pub type Error = Box<dyn std::error::Error + Send + Sync>;

/// Checks a certificate chain and its private key. Returns the properties, and the PEM without any other text.
///
/// # Errors
/// The reason why the proxy cannot use it.
pub fn parse(pem: &[u8]) -> Result<(Certificate, String), String> {
    // Files from Windows may have a byte order mark, and `cat` may join two files on one line.
    let pem = String::from_utf8_lossy(pem).replace("-----BEGIN", "\n-----BEGIN");
    let chain: Result<Vec<_>, _> = CertificateDer::pem_slice_iter(pem.as_bytes()).collect();
    let (Some(mut chain), Ok(key)) =
        (chain.ok().filter(|it| !it.is_empty()), PrivateKeyDer::from_pem_slice(pem.as_bytes()))
    else {
        return Err("expected a certificate chain and its unencrypted private key in PEM format".to_owned());
    };
    let certified = CertifiedKey::from_der(chain.clone(), key.clone_key(), &proa_transport::tls::provider());
    certified.map_err(|error| {
        format!("the private key does not match the first certificate, or is not supported: {error}")
    })?;
    let mut parsed = Vec::new();
    for der in &chain {
        parsed.push(parse_x509_certificate(der).map_err(|error| format!("invalid certificate: {error}"))?.1);
    }
    if let Some(weak) = parsed.iter().find(|it| is_weak(it)) {
        return Err(format!(
            "{:?} has an MD5 or SHA-1 signature, or an RSA key below 2048 bits",
            weak.subject().to_string()
        ));
    }
    let certificate = properties(&parsed[0]).ok_or("the certificate has no subject alternative names")?;
    let label = match key {
        PrivateKeyDer::Pkcs1(_) => "RSA PRIVATE KEY",
        PrivateKeyDer::Sec1(_) => "EC PRIVATE KEY",
        _ => "PRIVATE KEY",
    };
    chain.dedup();
    let text = chain.iter().map(|der| encode("CERTIFICATE", der)).collect::<String>()
        + &encode(label, key.secret_der());
    if text.len() > MAX_PEM_BYTES {
        return Err(format!(
            "the chain and the key have {} bytes; at most {MAX_PEM_BYTES} are allowed",
            text.len()
        ));
    }
    Ok((certificate, text))
}

/// The identifier of a chain's first certificate in renewal information. Source: RFC 9773, section 4.1.
pub fn renewal_id(pem: &[u8]) -> Option<String> {
    let der = CertificateDer::from_pem_slice(pem).ok()?;
    let (_, certificate) = parse_x509_certificate(&der).ok()?;
    let authority =
        certificate.extensions().iter().find_map(|extension| match extension.parsed_extension() {
            ParsedExtension::AuthorityKeyIdentifier(authority) => authority.key_identifier.as_ref(),
            _ => None,
        })?;
    Some([authority.0, certificate.raw_serial()].map(|part| BASE64_URL_SAFE_NO_PAD.encode(part)).join("."))
}

/// OpenSSL refuses these, which would keep the proxy from starting.
fn is_weak(certificate: &X509Certificate) -> bool {
    let digests = [oid::OID_PKCS1_MD5WITHRSAENC, oid::OID_PKCS1_SHA1WITHRSA, oid::OID_SHA1_WITH_RSA];
    let algorithm = &certificate.signature_algorithm.algorithm;
    let is_ecdsa_with_sha1 = algorithm.to_id_string() == "1.2.840.10045.4.1";
    (certificate.issuer() != certificate.subject() && (digests.contains(algorithm) || is_ecdsa_with_sha1))
        || matches!(certificate.public_key().parsed(), Ok(PublicKey::RSA(key)) if key.modulus.len() < 256)
}

fn properties(certificate: &X509Certificate) -> Option<Certificate> {
    let names =
        certificate.subject_alternative_name().ok()??.value.general_names.iter().filter_map(
            |name| match name {
                GeneralName::DNSName(name) => Some(name.to_ascii_lowercase()),
                GeneralName::IPAddress(bytes) => {
                    Some(Ipv4Addr::from(<[u8; 4]>::try_from(*bytes).ok()?).to_string())
                }
                _ => None,
            },
        );
    let validity = certificate.validity();
    let [not_before_unix_s, not_after_unix_s] =
        [validity.not_before, validity.not_after].map(|it| it.timestamp().max(0) as u64);
    Some(Certificate { names: names.collect(), not_before_unix_s, not_after_unix_s })
}

fn encode(label: &str, der: &[u8]) -> String {
    let lines: String = der.chunks(48).map(|chunk| BASE64_STANDARD.encode(chunk) + "\n").collect();
    format!("-----BEGIN {label}-----\n{lines}-----END {label}-----\n")
}

/// The cluster's secrets and ACME orders. Every method fails if the store is unavailable.
#[derive(Clone)]
pub struct CertificateStore {
    store: Store,
    vault: Vault,
}

impl CertificateStore {
    /// Connects on first use.
    pub fn new(config: &Config) -> Result<Self, Error> {
        let store = Store::of(config)?;
        Ok(Self { vault: Vault::new(store.clone(), Arc::new(config.clone())), store })
    }

    /// The records of secrets and orders, and their revision.
    pub async fn read(&self) -> Result<(Catalog, Revision), Error> {
        let places = ["secrets", "orders"].map(|kind| Place::Under(format!("{PREFIX}{kind}/")));
        let snapshot = self.store.read_together(&places).await?;
        Ok((Cluster::from_entries(snapshot.entries).catalog().clone(), snapshot.revision))
    }

    /// Waits until a secret may have changed after this revision.
    pub async fn changed(&self, after: Revision) {
        self.store.watch(&format!("{PREFIX}secrets/"), after).next().await;
    }

    /// Decrypts a value.
    pub async fn open(&self, id: &SecretId) -> Result<Vec<u8>, Error> {
        Ok(self.vault.open(id).await?)
    }

    /// Encrypts a value. The caller commits the returned record together with the envelope.
    pub async fn seal(
        &self,
        value: &[u8],
        certificate: Option<Certificate>,
    ) -> Result<(SecretRecord, Op), Error> {
        let (id, envelope) = self.vault.seal(value).await?;
        Ok((SecretRecord { id, updated_unix_s: UNIX_EPOCH.elapsed()?.as_secs(), certificate }, envelope))
    }

    /// Returns whether the guards held.
    pub async fn commit(&self, txn: &Txn) -> Result<bool, Error> {
        Ok(self.store.commit(txn).await?.is_some())
    }
}
