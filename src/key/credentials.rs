//! Recognizes a cluster's credentials in a file, so that clients do not send it along with its directory.

use data_encoding::BASE64;

use crate::{ClusterKey, Role};

/// The size up to which files are searched. Key files, identities and ordinary user data are smaller.
pub const MAX_CREDENTIAL_BYTES: usize = 64 << 10;
/// The lengths of a cluster key without and with its dashes.
const KEY_LENGTHS: [usize; 2] = [32, 39];
/// The start of the name of each cluster's CA.
pub(crate) const ISSUER: &str = "Proa cluster ";
/// The DER encoding of the object identifier of `organizationName`, and the tag of a UTF-8 string.
const ORGANIZATION: [u8; 6] = [0x06, 0x03, 0x55, 0x04, 0x0a, 0x0c];

/// The role that a file's content gives: that of an identity, or [`Role::Machine`] for a cluster key anywhere in it.
/// A key has a checksum, so other text is not mistaken for one.
pub fn role_in(content: &[u8]) -> Option<Role> {
    let text = (content.len() <= MAX_CREDENTIAL_BYTES).then(|| String::from_utf8_lossy(content))?;
    let mut words = text.split(|it: char| !it.is_ascii_alphanumeric() && it != '-');
    if words.any(|word| KEY_LENGTHS.contains(&word.len()) && word.parse::<ClusterKey>().is_ok()) {
        return Some(Role::Machine);
    }
    let (_, rest) =
        text.split_once("-----BEGIN CERTIFICATE-----").filter(|_| text.contains("PRIVATE KEY-----"))?;
    let encoded: String = rest.split('-').next()?.split_whitespace().collect();
    let certificate = BASE64.decode(encoded.as_bytes()).ok()?;
    let has = |part: &[u8]| certificate.windows(part.len()).any(|it| it == part);
    let has_role = |role: &Role| {
        has(&[&ORGANIZATION[..], &[role.as_str().len() as u8], role.as_str().as_bytes()].concat())
    };
    Role::ALL.into_iter().find(has_role).filter(|_| has(ISSUER.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Authority, Person};

    #[test]
    fn keys_and_identities_are_found_as_people_save_them() {
        let key = ClusterKey::from_random([7; 16]);
        let (text, authority) = (key.reveal(), Authority::new(&key));
        let identity = |role| {
            let person =
                Person { name: "operator".into(), role, made_unix_s: 1, until_unix_s: 2, random: [0; 24] };
            authority.person(&person).pem
        };
        #[rustfmt::skip]
        let rows = [
            ("a key file",        format!("\u{feff}{text}\r\n"),                      Some(Role::Machine)),
            ("user data",         format!("#cloud-config\nproa:\n  key: {text}\n"),  Some(Role::Machine)),
            ("a parameter",       format!("proa.key={}", text.replace('-', "")),     Some(Role::Machine)),
            ("a wrong checksum",  "abcd-".repeat(7) + "abcd",                        None),
            ("an operator",       identity(Role::Operator).replace('\n', "\r\n"),    Some(Role::Operator)),
            ("a viewer",          identity(Role::Viewer),                            Some(Role::Viewer)),
            ("only the CA",       authority.pem(),                                   None),
            ("cut off",           "PRIVATE KEY-----\n-----BEGIN CERTIFICATE-----\nA".into(), None),
        ];
        for (name, content, want) in rows {
            assert_eq!(role_in(content.as_bytes()), want, "{name}");
        }
    }
}
