//! The algorithm and parameters of a private key in PKCS#1, SEC1 or PKCS#8.

use rustls::pki_types::PrivateKeyDer;
use x509_parser::asn1_rs::{Any, Class, FromDer as _, Tag};
use x509_parser::oid_registry::{OID_KEY_TYPE_EC_PUBLIC_KEY, OID_PKCS1_RSAENCRYPTION};

/// A parsed private key. Object identifiers and integers are without their DER headers.
pub(super) enum PrivateKey<'a> {
    Rsa {
        modulus: &'a [u8],
    },
    /// `curve` is empty if the key spells out its parameters.
    Elliptic {
        curve: &'a [u8],
        secret: &'a [u8],
    },
    Other {
        algorithm: &'a [u8],
    },
}

impl<'a> PrivateKey<'a> {
    /// Parses a key; `None` if it is malformed.
    pub fn of(key: &'a PrivateKeyDer<'_>) -> Option<Self> {
        match key {
            PrivateKeyDer::Pkcs1(_) => Self::pkcs1(key.secret_der()),
            PrivateKeyDer::Sec1(_) => Self::sec1(key.secret_der(), None),
            PrivateKeyDer::Pkcs8(_) => Self::pkcs8(key.secret_der()),
            _ => None,
        }
    }

    /// Source: RFC 8017, appendix A.1.2.
    fn pkcs1(der: &'a [u8]) -> Option<Self> {
        Some(Self::Rsa { modulus: content(sequence(der)?.get(1)?, Tag::Integer)? })
    }

    /// Source: RFC 5915, section 3.
    fn sec1(der: &'a [u8], curve: Option<&'a [u8]>) -> Option<Self> {
        let fields = sequence(der)?;
        let named = || {
            let parameters = fields.get(2).filter(|field| field.class() == Class::ContextSpecific)?;
            content(values(parameters.data)?.first()?, Tag::Oid)
        };
        let secret = content(fields.get(1)?, Tag::OctetString)?;
        Some(Self::Elliptic { curve: curve.or_else(named).unwrap_or_default(), secret })
    }

    /// Source: RFC 5958, section 2.
    fn pkcs8(der: &'a [u8]) -> Option<Self> {
        let fields = sequence(der)?;
        let identifier = values(content(fields.get(1)?, Tag::Sequence)?)?;
        let key = content(fields.get(2)?, Tag::OctetString)?;
        match content(identifier.first()?, Tag::Oid)? {
            rsa if rsa == OID_PKCS1_RSAENCRYPTION.as_bytes() => Self::pkcs1(key),
            elliptic if elliptic == OID_KEY_TYPE_EC_PUBLIC_KEY.as_bytes() => {
                Self::sec1(key, identifier.get(1).and_then(|curve| content(curve, Tag::Oid)))
            }
            algorithm => Some(Self::Other { algorithm }),
        }
    }
}

fn sequence(der: &[u8]) -> Option<Vec<Any<'_>>> {
    values(content(&Any::from_der(der).ok()?.1, Tag::Sequence)?)
}

fn values(mut der: &[u8]) -> Option<Vec<Any<'_>>> {
    let mut values = Vec::new();
    while !der.is_empty() {
        let (rest, value) = Any::from_der(der).ok()?;
        values.push(value);
        der = rest;
    }
    Some(values)
}

fn content<'a>(value: &Any<'a>, tag: Tag) -> Option<&'a [u8]> {
    (value.tag() == tag).then_some(value.data)
}
