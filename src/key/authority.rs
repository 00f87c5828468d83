//! The cluster's certificate authority, and what it signs.

use std::fmt;
use std::net::IpAddr;
use std::time::Duration;

use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer,
    KeyUsagePurpose, PublicKeyData, SanType, SerialNumber, date_time_ymd,
};

use crate::credentials::ISSUER;
use crate::pair::{Pair, PublicKey};
use crate::{ClusterKey, IdentityRecord, Role};

/// A name that every machine's certificate has and no other one: who dials a machine looks
/// for it, whatever address or name leads there.
pub const MACHINE_HOST: &str = "machine.proa.internal";

/// 9999-12-31, after which certificates have no dates.
const LAST_UNIX_S: u64 = 253_402_214_400;

/// The attribute `serialNumber` of a name. Source: RFC 4519, section 2.31.
const SERIAL_NUMBER: [u64; 4] = [2, 5, 4, 5];

/// Signs for one cluster.
pub struct Authority {
    key: ClusterKey,
    issuer: Issuer<'static, Pair>,
    certificate: Certificate,
}

/// Somebody with a file of his own.
#[derive(Clone, Debug)]
pub struct Person {
    /// His name.
    pub name: String,
    /// What he may do.
    pub role: Role,
    /// When the file was made, in seconds since 1970. Its number begins with it, so that all
    /// files of a person up to some time can be shut out.
    pub made_unix_s: u64,
    /// The last second in which it is good.
    pub until_unix_s: u64,
    /// Makes the file another one than all before. Only the first 8 bytes are in the certificate, so not even the
    /// cluster key reveals the private key afterwards.
    pub random: [u8; 24],
}

/// What somebody shows to prove who he is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The certificate and that of its CA, in DER.
    pub chain: [Vec<u8>; 2],
    /// The private key, in PKCS#8.
    pub key: Vec<u8>,
    /// All of it as one file.
    pub pem: String,
}

impl Person {
    /// The inventory's record of this person's identity.
    pub fn record(&self) -> IdentityRecord {
        let (issued_unix_s, expires_unix_s) = (self.made_unix_s, self.until_unix_s.min(LAST_UNIX_S));
        IdentityRecord { name: self.name.clone(), role: self.role, issued_unix_s, expires_unix_s }
    }
}

impl Authority {
    /// The authority of the cluster with this key.
    pub fn new(key: &ClusterKey) -> Self {
        let (params, pair) = describe_authority(key);
        let certificate = params.self_signed(&pair).expect("all in it was written above");
        Self { key: key.clone(), issuer: Issuer::new(params, pair), certificate }
    }

    /// The authority's own certificate, in DER.
    pub fn certificate(&self) -> Vec<u8> {
        self.certificate.der().to_vec()
    }

    /// The same in PEM, as programs of others take it.
    pub fn pem(&self) -> String {
        self.certificate.pem()
    }

    /// The CA of the next cluster key, cross-signed by this one, in DER. With it in their chain, machines that have the
    /// next key are still trusted by clients that know only this CA.
    pub fn cross_sign(&self, next: &ClusterKey) -> Vec<u8> {
        let (mut params, pair) = describe_authority(next);
        params.use_authority_key_identifier_extension = true;
        params.signed_by(&pair, &self.issuer).expect("all in it was written above").der().to_vec()
    }

    /// What a machine shows, as a server and as a client. Foreign clients look for the host
    /// they have dialed, so it is valid for `hosts`; what can be no host is left out.
    pub fn machine(&self, name: &str, hosts: &[String]) -> Identity {
        let mut params = lasting();
        let all = std::iter::once(MACHINE_HOST).chain(hosts.iter().map(String::as_str));
        params.subject_alt_names = all.filter_map(host).collect();
        // The default follows from the key pair, which all certificates of a machine share. Source: RFC 5280,
        // section 4.1.2.2: unique, positive, at most 20 bytes.
        let mut serial = self.key.derive("serial", format!("{name}\0{}", hosts.join("\0")).as_bytes());
        serial[0] = serial[0] & 0x3f | 0x40;
        params.serial_number = Some(SerialNumber::from_slice(&serial[..20]));
        params.extended_key_usages =
            vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(params, name, Role::Machine, name.as_bytes())
    }

    /// A machine's client certificate. The organizational unit is its machine ID, by which a retired one is refused.
    pub fn machine_client(&self, name: &str, id: &str) -> Identity {
        let mut params = lasting();
        if !id.is_empty() {
            params.distinguished_name.push(DnType::OrganizationalUnitName, id);
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(params, name, Role::Machine, format!("{name}\0{id}").as_bytes())
    }

    /// What a machine shows for its programs, which reach the store at this address of it. The
    /// organizational unit is the stack of a replica, so the machine's ID is the subject's `serialNumber`.
    pub fn program(&self, address: &str, id: &str, stack: Option<&str>) -> Identity {
        let mut params = lasting();
        if !id.is_empty() {
            params.distinguished_name.push(DnType::CustomDnType(SERIAL_NUMBER.into()), id);
        }
        if let Some(stack) = stack {
            params.distinguished_name.push(DnType::OrganizationalUnitName, stack);
        }
        params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
        self.issue(params, address, Role::Program, address.as_bytes())
    }

    /// What a person shows. Nobody can serve with it.
    pub fn person(&self, person: &Person) -> Identity {
        let Person { name, role, made_unix_s, random, .. } = person;
        let of = [name.as_bytes(), &made_unix_s.to_be_bytes(), random].concat();
        self.issue(describe_person(person), name, *role, &of)
    }

    /// The certificate for a key that its holder has generated: in DER, and in PEM with the CA's. The organizational
    /// unit has the projects, for a role that is limited to some.
    pub fn certify(&self, person: &Person, projects: Option<&str>, key: &PublicKey) -> (Vec<u8>, String) {
        let mut params = describe_person(person);
        if let Some(projects) = projects {
            params.distinguished_name.push(DnType::OrganizationalUnitName, projects);
        }
        let certificate = self.sign(params, &person.name, person.role, key);
        (certificate.der().to_vec(), certificate.pem() + &self.pem())
    }

    fn sign(
        &self,
        mut params: CertificateParams,
        name: &str,
        role: Role,
        key: &impl PublicKeyData,
    ) -> Certificate {
        params.distinguished_name.push(DnType::OrganizationName, role.as_str());
        params.distinguished_name.push(DnType::CommonName, name);
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.use_authority_key_identifier_extension = true;
        params.signed_by(key, &self.issuer).expect("all in it was written above")
    }

    fn issue(&self, params: CertificateParams, name: &str, role: Role, of: &[u8]) -> Identity {
        let pair = Pair::derive(&self.key, role.as_str(), of);
        let certificate = self.sign(params, name, role, &pair);
        let pem = [certificate.pem(), self.pem(), pair.pem()].concat();
        Identity { chain: [certificate.der().to_vec(), self.certificate()], key: pair.pkcs8(), pem }
    }
}

fn describe_authority(key: &ClusterKey) -> (CertificateParams, Pair) {
    let mut params = lasting();
    params.distinguished_name.push(DnType::CommonName, format!("{ISSUER}{}", key.cluster()));
    // A limit on the path length would make Go and OpenSSL refuse a cross-signed successor.
    params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
    params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
    (params, Pair::derive(key, "authority", b""))
}

fn describe_person(Person { made_unix_s, until_unix_s, random, .. }: &Person) -> CertificateParams {
    let mut params = lasting();
    params.serial_number =
        Some(SerialNumber::from_slice(&[&made_unix_s.to_be_bytes(), &random[..8]].concat()));
    // A clock that is far behind lets people in, too.
    params.not_after = date_time_ymd(1970, 1, 1) + Duration::from_secs((*until_unix_s).min(LAST_UNIX_S));
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ClientAuth];
    params
}

/// The name of the cluster key whose CA has this common name.
pub fn key_of_authority(common_name: &str) -> Option<&str> {
    common_name.strip_prefix(ISSUER)
}

/// The SHA-256 of a certificate in DER, in hexadecimal.
pub fn certificate_fingerprint(der: &[u8]) -> String {
    data_encoding::HEXLOWER.encode(ring::digest::digest(&ring::digest::SHA256, der).as_ref())
}

/// When a person's file was made, by its certificate's number: in seconds since 1970.
pub fn made_unix_s(number: &[u8]) -> u64 {
    // Those of machines are longer, and nobody asks when they were made.
    let whole = number
        .iter()
        .skip_while(|byte| **byte == 0)
        .fold(0_u128, |whole, byte| whole << 8 | u128::from(*byte));
    (whole >> 64) as u64
}

impl fmt::Debug for Authority {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Authority").field(&self.key).finish()
    }
}

/// Good at any time: machines start with clocks that are years off. Source of the end: RFC
/// 5280, section 4.1.2.5, for what has none.
fn lasting() -> CertificateParams {
    let mut params = CertificateParams::default();
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.not_before = date_time_ymd(1970, 1, 1);
    params.not_after = date_time_ymd(9999, 12, 31);
    params
}

fn host(text: &str) -> Option<SanType> {
    match text.parse::<IpAddr>() {
        Ok(address) => Some(SanType::IpAddress(address)),
        Err(_) => text.try_into().ok().map(SanType::DnsName),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn person(random: u8) -> Person {
        Person {
            name: "anna".to_owned(),
            role: Role::Viewer,
            made_unix_s: 1_000,
            until_unix_s: 2_000,
            random: [random; 24],
        }
    }

    #[test]
    fn machines_with_one_key_make_one_authority() {
        let [one, same, other] = [1, 1, 2].map(|byte| Authority::new(&ClusterKey::from_random([byte; 16])));
        assert_eq!(one.certificate(), same.certificate());
        assert_ne!(one.certificate(), other.certificate());
        let hosts = ["10.0.0.5".to_owned(), "no host".to_owned(), "proa-1".to_owned()];
        assert_eq!(one.machine("m", &hosts), same.machine("m", &hosts));
        assert_ne!(one.machine("m", &[]).key, one.machine("n", &[]).key);
    }

    #[test]
    fn certificates_for_different_hosts_have_different_serial_numbers() {
        let authority = Authority::new(&ClusterKey::from_random([1; 16]));
        let [one, other] = ["a", "b"].map(|host| {
            let [der, _] = authority.machine("m", &[host.to_owned()]).chain;
            // Two sequence headers and the version precede an INTEGER of 20 bytes.
            assert_eq!(der[13..15], [2, 20]);
            der[15..35].to_vec()
        });
        assert_ne!(one, other);
    }

    #[test]
    fn who_may_for_ever_may_until_the_last_date() {
        let authority = Authority::new(&ClusterKey::from_random([1; 16]));
        let [last, ever] = [LAST_UNIX_S, u64::MAX]
            .map(|until_unix_s| authority.person(&Person { until_unix_s, ..person(1) }));
        assert_eq!(last, ever);
    }

    #[test]
    fn each_file_of_a_person_has_a_key_of_its_own() {
        let authority = Authority::new(&ClusterKey::from_random([1; 16]));
        let [first, second] = [1, 2].map(|random| authority.person(&person(random)));
        assert_ne!(first.key, second.key);
        assert_eq!(first.pem.matches("-----BEGIN CERTIFICATE-----").count(), 2);
        assert_eq!(first.pem.matches("-----BEGIN PRIVATE KEY-----").count(), 1);
    }
}
