//! What a certificate says, as far as the library does not tell.

use proa_base::utc::days;
use rustls::pki_types::SubjectPublicKeyInfoDer;

use super::der::{
    BIT_STRING, INTEGER, OBJECT_IDENTIFIER, OCTET_STRING, SEQUENCE, take, take_tagged, take_whole,
};

/// Tags. Source: RFC 5280, section 4.1, and X.690.
const VERSION: u8 = 0xa0;
const EXTENSIONS: u8 = 0xa3;
const BOOLEAN: u8 = 0x01;
const UTC_TIME: u8 = 0x17;
const GENERALIZED_TIME: u8 = 0x18;

/// 2.5.29.30. Source: RFC 5280, section 4.2.1.10.
const NAME_CONSTRAINTS: &[u8] = &[0x55, 0x1d, 0x1e];
/// 2.5.29.37. Source: RFC 5280, section 4.2.1.12, as the next three.
const EXTENDED_KEY_USAGE: &[u8] = &[0x55, 0x1d, 0x25];
/// 2.5.29.37.0.
const ANY_PURPOSE: &[u8] = &[0x55, 0x1d, 0x25, 0x00];
/// 1.3.6.1.5.5.7.3.1.
const SERVER_AUTH: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x01];
/// 1.3.6.1.5.5.7.3.2.
const CLIENT_AUTH: &[u8] = &[0x2b, 0x06, 0x01, 0x05, 0x05, 0x07, 0x03, 0x02];

/// What a certificate is shown for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Purpose {
    /// By who is dialed.
    Server,
    /// By who dials.
    Client,
}

/// A certificate, taken apart. Names and numbers are without their headers.
#[derive(Debug, PartialEq, Eq)]
pub struct Certificate<'a> {
    /// 1, 2 or 3; extensions came with the third.
    pub version: u8,
    /// What the signature is about.
    pub signed: &'a [u8],
    /// How it was signed.
    pub algorithm: &'a [u8],
    /// The signature.
    pub signature: &'a [u8],
    /// The number that its CA gave it.
    pub serial: &'a [u8],
    /// The name of its CA.
    pub issuer: &'a [u8],
    /// The name of its owner.
    pub subject: &'a [u8],
    /// The owner's key, with its header.
    pub key: &'a [u8],
    /// Seconds since 1970, as the next.
    pub not_before_s: i64,
    /// It is good in this second, too.
    pub not_after_s: i64,
    /// What is in its extensions.
    extensions: &'a [u8],
}

impl<'a> Certificate<'a> {
    /// Source: RFC 5280, section 4.1. `None` for what is no certificate.
    pub fn of(mut certificate: &'a [u8]) -> Option<Self> {
        let mut certificate = take_tagged(&mut certificate, SEQUENCE)?;
        let signed = take_whole(&mut certificate)?;
        let algorithm = take_tagged(&mut certificate, SEQUENCE)?;
        // The first byte counts the bits at the end that are none of it.
        let (0, signature) = take_tagged(&mut certificate, BIT_STRING)?.split_first()? else { return None };
        let mut rest = take_tagged(&mut &*signed, SEQUENCE)?;
        // The first version is not written.
        let version = match take_tagged(&mut rest, VERSION) {
            None => 1,
            Some(mut number) => take_tagged(&mut number, INTEGER)?.first()?.checked_add(1)?,
        };
        let serial = take_tagged(&mut rest, INTEGER)?;
        if take_tagged(&mut rest, SEQUENCE)? != algorithm {
            return None;
        }
        let issuer = take_tagged(&mut rest, SEQUENCE)?;
        let mut validity = take_tagged(&mut rest, SEQUENCE)?;
        let not_before_s = take_time(&mut validity)?;
        let not_after_s = take_time(&mut validity)?;
        let subject = take_tagged(&mut rest, SEQUENCE)?;
        let key = take_whole(&mut rest)?;
        let mut extensions: &[u8] = &[];
        // Two unique identifiers may stand before the extensions.
        while !rest.is_empty() {
            let (tag, mut value) = take(&mut rest)?;
            if tag == EXTENSIONS {
                extensions = take_tagged(&mut value, SEQUENCE)?;
            }
        }
        let found = Self {
            version,
            signed,
            algorithm,
            signature,
            serial,
            issuer,
            subject,
            key,
            not_before_s,
            not_after_s,
            extensions,
        };
        found.extension(&[]).map(|_| found)
    }

    /// The owner's key as the library takes it.
    pub fn public_key(&self) -> SubjectPublicKeyInfoDer<'a> {
        self.key.into()
    }

    /// Whether it may be shown for this.
    pub fn serves(&self, purpose: Purpose) -> bool {
        let wanted = match purpose {
            Purpose::Server => SERVER_AUTH,
            Purpose::Client => CLIENT_AUTH,
        };
        let Some(mut value) = self.extension(EXTENDED_KEY_USAGE).flatten() else { return true };
        let mut purposes = take_tagged(&mut value, SEQUENCE).unwrap_or_default();
        while let Some(one) = take_tagged(&mut purposes, OBJECT_IDENTIFIER) {
            if one == wanted || one == ANY_PURPOSE {
                return true;
            }
        }
        false
    }

    /// Whether a CA may sign for some names only.
    pub fn is_constrained(&self) -> bool {
        self.extension(NAME_CONSTRAINTS).flatten().is_some()
    }

    /// The value of an extension, if it is there; nothing at all if they cannot be read.
    fn extension(&self, wanted: &[u8]) -> Option<Option<&'a [u8]>> {
        let mut extensions = self.extensions;
        let mut found = None;
        while !extensions.is_empty() {
            let mut extension = take_tagged(&mut extensions, SEQUENCE)?;
            let kind = take_tagged(&mut extension, OBJECT_IDENTIFIER)?;
            let _is_critical = take_tagged(&mut extension, BOOLEAN);
            let value = take_tagged(&mut extension, OCTET_STRING)?;
            if kind == wanted {
                found = Some(value);
            }
        }
        Some(found)
    }
}

/// Seconds since 1970, which may be before. Source: RFC 5280, section 4.1.2.5:
/// years have two digits from 1950 to 2049, and four in the other form.
fn take_time(input: &mut &[u8]) -> Option<i64> {
    let (tag, text) = take(input)?;
    let text = text.strip_suffix(b"Z").filter(|text| text.iter().all(u8::is_ascii_digit))?;
    let number = |digits: &[u8]| digits.iter().fold(0, |sum, digit| sum * 10 + i64::from(digit - b'0'));
    let (year, rest) = match (tag, text.len()) {
        (UTC_TIME, 12) => {
            let year = number(&text[..2]);
            (if year < 50 { 2000 + year } else { 1900 + year }, &text[2..])
        }
        (GENERALIZED_TIME, 14) => (number(&text[..4]), &text[4..]),
        _ => return None,
    };
    let [month, day, hour, minute, second] = [0, 2, 4, 6, 8].map(|at| number(&rest[at..at + 2]));
    let is_one =
        (1..=12).contains(&month) && (1..=31).contains(&day) && hour < 24 && minute < 60 && second < 60;
    is_one.then(|| days(year, month, day) * 86_400 + hour * 3_600 + minute * 60 + second)
}

#[cfg(test)]
#[allow(clippy::unwrap_used, reason = "a failed unwrap is a failed test")]
mod tests {
    use super::*;

    fn value(tag: u8, content: &[u8]) -> Vec<u8> {
        [&[tag, u8::try_from(content.len()).unwrap()], content].concat()
    }

    /// A certificate as far as it is looked at.
    fn certificate(from: &[u8], until: &[u8], extensions: &[u8]) -> Vec<u8> {
        let validity = [value(UTC_TIME, from), value(GENERALIZED_TIME, until)].concat();
        let nothing = value(SEQUENCE, &[]);
        let body = [
            value(VERSION, &value(INTEGER, &[2])),
            value(INTEGER, &[7]),
            nothing.clone(),
            nothing.clone(),
            value(SEQUENCE, &validity),
            nothing.clone(),
            nothing,
            value(EXTENSIONS, &value(SEQUENCE, extensions)),
        ];
        let signature = value(BIT_STRING, &[0, 1, 2, 3]);
        value(SEQUENCE, &[value(SEQUENCE, &body.concat()), value(SEQUENCE, &[]), signature].concat())
    }

    fn usage(purposes: &[&[u8]], is_critical: bool) -> Vec<u8> {
        let purposes: Vec<u8> =
            purposes.iter().flat_map(|purpose| value(OBJECT_IDENTIFIER, purpose)).collect();
        let critical = if is_critical { value(BOOLEAN, &[0xff]) } else { Vec::new() };
        let content = value(OCTET_STRING, &value(SEQUENCE, &purposes));
        value(SEQUENCE, &[value(OBJECT_IDENTIFIER, EXTENDED_KEY_USAGE), critical, content].concat())
    }

    #[test]
    fn times_are_read_in_both_forms() {
        #[rustfmt::skip]
        let rows: [(u8, &[u8], Option<i64>); 9] = [
            (UTC_TIME,         b"700101000000Z",     Some(0)),
            (UTC_TIME,         b"000229123456Z",     Some(951_827_696)),
            (UTC_TIME,         b"491231235959Z",     Some(2_524_607_999)),
            (UTC_TIME,         b"500101000000Z",     Some(-631_152_000)),
            (GENERALIZED_TIME, b"20500101000000Z",   Some(2_524_608_000)),
            (GENERALIZED_TIME, b"99991231235959Z",   Some(253_402_300_799)),
            (GENERALIZED_TIME, b"500101000000Z",     None),
            (UTC_TIME,         b"001301000000Z",     None),
            (UTC_TIME,         b"0001010000+00Z",    None),
        ];
        for (tag, text, want) in rows {
            let bytes = value(tag, text);
            assert_eq!(take_time(&mut &bytes[..]), want, "{}", String::from_utf8_lossy(text));
        }
    }

    #[test]
    fn what_a_certificate_is_for_is_read() {
        let other = value(
            SEQUENCE,
            &[value(OBJECT_IDENTIFIER, &[0x55, 0x1d, 0x11]), value(OCTET_STRING, b"")].concat(),
        );
        let both = [other.clone(), usage(&[SERVER_AUTH, CLIENT_AUTH], true)].concat();
        let none: &[&[u8]] = &[];
        // Extensions; whether it serves a server, a client.
        #[rustfmt::skip]
        let rows = [
            ("says nothing",  other,                          true,  true),
            ("server",        usage(&[SERVER_AUTH], false),   true,  false),
            ("client",        usage(&[CLIENT_AUTH], true),    false, true),
            ("both",          both,                           true,  true),
            ("any",           usage(&[ANY_PURPOSE], false),   true,  true),
            ("nothing",       usage(none, false),             false, false),
        ];
        for (name, extensions, server, client) in rows {
            let bytes = certificate(b"700101000000Z", b"20500101000000Z", &extensions);
            let facts = Certificate::of(&bytes).unwrap();
            assert_eq!((facts.not_before_s, facts.not_after_s), (0, 2_524_608_000), "{name}");
            assert_eq!(
                (facts.serves(Purpose::Server), facts.serves(Purpose::Client)),
                (server, client),
                "{name}"
            );
            for end in 0..bytes.len() {
                assert_eq!(Certificate::of(&bytes[..end]), None, "{name}, cut at {end}");
            }
        }
    }
}
