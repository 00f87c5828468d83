//! The fields of an X.509 certificate that rustls does not expose, parsed by `x509-parser`.

use rustls::pki_types::{CertificateDer, SignatureVerificationAlgorithm, SubjectPublicKeyInfoDer};
use x509_parser::asn1_rs::{Any, FromDer as _, Oid, Tag};
use x509_parser::certificate::{X509Certificate, X509CertificateParser};
use x509_parser::extensions::ExtendedKeyUsage;
use x509_parser::nom::Parser as _;
use x509_parser::oid_registry::{
    OID_X509_COMMON_NAME, OID_X509_EXT_EXTENDED_KEY_USAGE, OID_X509_EXT_NAME_CONSTRAINTS,
    OID_X509_ORGANIZATION_NAME, OID_X509_ORGANIZATIONAL_UNIT, OID_X509_SERIALNUMBER,
};
use x509_parser::x509::{SubjectPublicKeyInfo, X509Name};

/// The purpose for which a certificate is presented.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// Server authentication.
    Server,
    /// Client authentication.
    Client,
}

/// A parsed certificate. Parsing does not verify it.
#[derive(Debug)]
pub struct Certificate<'a> {
    /// 1, 2 or 3; only version 3 has extensions.
    pub version: u32,
    /// The serial number, without its DER header.
    pub serial: &'a [u8],
    /// The issuer's distinguished name, without its DER header.
    pub issuer: &'a [u8],
    /// The subject's distinguished name, without its DER header.
    pub subject: &'a [u8],
    /// The first second of validity, in seconds since 1970.
    pub not_before_s: i64,
    /// The last second of validity, in seconds since 1970.
    pub not_after_s: i64,
    parsed: X509Certificate<'a>,
}

impl<'a> Certificate<'a> {
    /// Parses a DER certificate; `None` if it is malformed.
    pub fn of(der: &'a [u8]) -> Option<Self> {
        // The input may come from an unauthenticated peer: parse only the extensions that are used.
        let (_, parsed) = X509CertificateParser::new().with_deep_parse_extensions(false).parse(der).ok()?;
        let body = &parsed.tbs_certificate;
        if body.signature != parsed.signature_algorithm {
            return None;
        }
        let content = |name: &X509Name<'a>| Any::from_der(name.as_raw()).ok().map(|(_, name)| name.data);
        Some(Self {
            version: body.version.0.checked_add(1)?,
            serial: body.raw_serial(),
            issuer: content(&body.issuer)?,
            subject: content(&body.subject)?,
            not_before_s: body.validity.not_before.timestamp(),
            not_after_s: body.validity.not_after.timestamp(),
            parsed,
        })
    }

    /// The subject's public key, in the form that rustls uses.
    pub fn public_key(&self) -> SubjectPublicKeyInfoDer<'a> {
        self.key_info().raw.into()
    }

    pub(super) fn key_info(&self) -> &SubjectPublicKeyInfo<'a> {
        &self.parsed.tbs_certificate.subject_pki
    }

    /// The subject's common name, unless it is empty. Of several the last counts, as in Go.
    pub fn common_name(&self) -> Option<String> {
        attribute(self.parsed.subject(), &OID_X509_COMMON_NAME).filter(|name| !name.is_empty())
    }

    /// The issuer's common name.
    pub fn issuer_name(&self) -> Option<String> {
        attribute(self.parsed.issuer(), &OID_X509_COMMON_NAME)
    }

    /// The subject's organization.
    pub fn organization(&self) -> Option<String> {
        attribute(self.parsed.subject(), &OID_X509_ORGANIZATION_NAME)
    }

    /// The subject's organizational unit.
    pub fn organizational_unit(&self) -> Option<String> {
        attribute(self.parsed.subject(), &OID_X509_ORGANIZATIONAL_UNIT)
    }

    /// The attribute `serialNumber` of the subject.
    pub fn subject_serial_number(&self) -> Option<String> {
        attribute(self.parsed.subject(), &OID_X509_SERIALNUMBER)
    }

    /// Whether its extended key usage allows this purpose.
    pub fn serves(&self, purpose: Purpose) -> bool {
        let Ok(extension) = self.parsed.get_extension_unique(&OID_X509_EXT_EXTENDED_KEY_USAGE) else {
            return false;
        };
        extension.is_none_or(|extension| {
            ExtendedKeyUsage::from_der(extension.value).is_ok_and(|(_, usage)| match purpose {
                Purpose::Server => usage.any || usage.server_auth,
                Purpose::Client => usage.any || usage.client_auth,
            })
        })
    }

    /// Whether it has name constraints.
    pub fn is_constrained(&self) -> bool {
        self.parsed.iter_extensions().any(|extension| extension.oid == OID_X509_EXT_NAME_CONSTRAINTS)
    }

    /// Whether the key of `ca` has signed it, with one of these algorithms.
    pub(super) fn is_signed_by(&self, ca: &Self, algorithms: &[&dyn SignatureVerificationAlgorithm]) -> bool {
        let key = ca.public_key();
        let Ok(key) = webpki::RawPublicKeyEntity::try_from(&key) else { return false };
        let X509Certificate { tbs_certificate, signature_algorithm, signature_value, .. } = &self.parsed;
        algorithms.iter().any(|algorithm| {
            let id = algorithm.signature_alg_id();
            Oid::from_der(id.as_ref()).is_ok_and(|(_, oid)| oid == signature_algorithm.algorithm)
                && key.verify_signature(*algorithm, tbs_certificate.as_ref(), &signature_value.data).is_ok()
        })
    }
}

/// The last attribute of this kind in a distinguished name.
fn attribute(name: &X509Name<'_>, kind: &Oid<'_>) -> Option<String> {
    let value = name.iter_attributes().filter(|attribute| attribute.attr_type() == kind).last()?.attr_value();
    match value.tag() {
        Tag::Utf8String | Tag::PrintableString | Tag::TeletexString | Tag::Ia5String => {
            String::from_utf8(value.data.to_vec()).ok()
        }
        Tag::BmpString => value.as_bmpstring().ok().map(|text| text.string()),
        _ => None,
    }
}

/// The common name in a verified certificate; see [`Certificate::common_name`].
pub fn common_name(certificate: &CertificateDer<'_>) -> Option<String> {
    Certificate::of(certificate)?.common_name()
}

/// The organization in a verified certificate.
pub fn organization(certificate: &CertificateDer<'_>) -> Option<String> {
    Certificate::of(certificate)?.organization()
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use proptest::prelude::*;
    use rcgen::ExtendedKeyUsagePurpose::{Any, ClientAuth, CodeSigning, ServerAuth};
    use rcgen::{CertificateParams, DistinguishedName, DnType, DnValue, KeyPair, date_time_ymd};

    use super::*;

    fn certificate(change: impl FnOnce(&mut CertificateParams)) -> Vec<u8> {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        change(&mut params);
        params.self_signed(&KeyPair::generate().unwrap()).unwrap().der().to_vec()
    }

    #[test]
    fn validity_is_read_in_both_time_formats() {
        let rows = [
            (1950, -631_152_000),
            (1970, 0),
            (2049, 2_493_072_000),
            (2050, 2_524_608_000),
            (9999, 253_370_764_800),
        ];
        for (year, want) in rows {
            let der = certificate(|params| params.not_after = date_time_ymd(year, 1, 1));
            assert_eq!(Certificate::of(&der).unwrap().not_after_s, want, "{year}");
        }
    }

    #[test]
    fn the_extended_key_usage_limits_the_purposes() {
        #[rustfmt::skip]
        let rows = [
            (vec![],                       true,  true),
            (vec![ServerAuth],             true,  false),
            (vec![ClientAuth],             false, true),
            (vec![ServerAuth, ClientAuth], true,  true),
            (vec![Any],                    true,  true),
            (vec![CodeSigning],            false, false),
        ];
        for (usages, server, client) in rows {
            let der = certificate(|params| params.extended_key_usages.clone_from(&usages));
            let parsed = Certificate::of(&der).unwrap();
            assert_eq!(
                (parsed.serves(Purpose::Server), parsed.serves(Purpose::Client)),
                (server, client),
                "{usages:?}"
            );
        }
    }

    #[test]
    fn the_last_common_name_counts() {
        let second = DnType::CustomDnType(vec![2, 5, 4, 3]);
        let (name, wide) = (DnType::CommonName, DnValue::BmpString("zoë".try_into().unwrap()));
        #[rustfmt::skip]
        let rows = [
            (vec![(DnType::OrganizationName, "etcd".into())],             None),
            (vec![(name.clone(), "".into())],                             None),
            (vec![(name.clone(), "alice".into())],                        Some("alice")),
            (vec![(name.clone(), "alice".into()), (second, "bob".into())], Some("bob")),
            (vec![(name, wide)],                                          Some("zoë")),
        ];
        for (attributes, want) in rows {
            let der = certificate(|params| {
                attributes
                    .iter()
                    .cloned()
                    .for_each(|(kind, value)| params.distinguished_name.push(kind, value));
            });
            assert_eq!(Certificate::of(&der).unwrap().common_name().as_deref(), want, "{attributes:?}");
        }
    }

    proptest! {
        #[test]
        fn a_damaged_certificate_never_panics(at in any::<prop::sample::Index>(), byte in any::<u8>()) {
            let mut der = certificate(|params| {
                params.distinguished_name.push(DnType::CommonName, "alice");
                params.extended_key_usages = vec![ClientAuth];
            });
            let at = at.index(der.len());
            prop_assert!(Certificate::of(&der[..at]).is_none());
            der[at] = byte;
            if let Some(parsed) = Certificate::of(&der) {
                let _ = (parsed.common_name(), parsed.serves(Purpose::Client));
            }
        }
    }
}
