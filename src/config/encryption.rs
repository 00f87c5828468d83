//! Disk encryption: the parameters that request it, its state, and the messages of a locked machine.

use proa_base::cmdline::Word;
use proa_base::settings::checks::{self, FALSE, TRUE};
use serde::{Deserialize, Serialize};

use crate::{change::render, redact::redact};

/// The parameters that make up a [`Policy`].
pub const PARAMETERS: [&str; 3] = ["proa.encrypt", "proa.tang", "proa.unbound-tpm"];
/// The prefix of a key with which an operator also confirms a locked machine's parameters.
pub const CONFIRMING: &str = "confirm ";
/// The start of the reason for which a machine refuses to use its key. The differences follow in parentheses.
pub const UNCONFIRMED: &str = "no operator has confirmed its parameters";
/// The limit for a [`Request`] or a [`Response`]. Each is one line of JSON, on the port of the machine API.
pub const MAX_MESSAGE_BYTES: u64 = 16 << 10;

/// The ways in which a machine unlocks itself. Any one of them suffices.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Policy {
    /// The use of the TPM, if there is one.
    pub tpm: TpmUse,
    /// Whether the TPM may release the key to any system.
    pub allows_unbound: bool,
    /// Whether a machine stays unencrypted if its TPM alone cannot protect it.
    pub is_optional: bool,
    /// The Tang servers, each as `URL` or `URL#THUMBPRINT`.
    pub tang: Vec<String>,
}

/// The use of a machine's TPM.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum TpmUse {
    /// It is enrolled.
    #[default]
    Always,
    /// It stays if it is enrolled, so that an update does not make a machine depend on its Tang servers.
    IfEnrolled,
    /// It is removed.
    Never,
}

impl Policy {
    /// Whether kernel parameters rule out an unencrypted disk, or may be meant to.
    pub fn is_required(words: &[Word]) -> bool {
        !matches!(Self::of(words), Ok(None | Some(Self { is_optional: true, .. })))
    }

    /// The policy in kernel parameters; `None` if they request no encryption.
    ///
    /// # Errors
    /// A parameter is invalid or misspelled. Unlike others it is not ignored, which would leave the disk unencrypted.
    pub fn of(words: &[Word]) -> Result<Option<Self>, String> {
        let is_misspelled = |word: &&Word| {
            let (key, near) =
                (word.key.to_lowercase(), proa_base::near::nearest(&word.key, ["proa.encrypt"]));
            word.key != "proa.encrypt" && (key.starts_with("proa.enc") || near.is_some())
        };
        if let Some(word) = words.iter().find(is_misspelled) {
            return Err(format!("unknown parameter {}; did you mean proa.encrypt?", word.key));
        }
        let value = |key: &str, check: fn(&str) -> Result<(), String>| {
            let word = words.iter().rfind(|it| it.key == key);
            let value = word.map_or("", |it| it.value.as_deref().unwrap_or("true"));
            check(value).map(|()| value).map_err(|error| format!("invalid {key}: {error}"))
        };
        let (method, servers) =
            (value("proa.encrypt", checks::encryption)?, value("proa.tang", checks::tang_servers)?);
        let tang = Vec::from_iter(servers.split(',').filter(|it| !it.is_empty()).map(str::to_owned));
        let unbound =
            value("proa.unbound-tpm", |it| if it.is_empty() { Ok(()) } else { checks::boolean(it) })?;
        let allows_unbound = TRUE.contains(&unbound);
        match (method, tang.is_empty()) {
            ("", true) => Ok(None),
            _ if FALSE.contains(&method) => Ok(None),
            ("tang", true) => Err("proa.encrypt=tang requires proa.tang=URL".into()),
            ("tpm", false) => {
                Err("proa.encrypt=tpm conflicts with proa.tang; set proa.encrypt=true to use both".into())
            }
            (_, lacks_tang) => Ok(Some(Self {
                tpm: match method {
                    "tang" => TpmUse::Never,
                    // With the TPM as an alternative, a stolen machine would need no Tang server.
                    "" | "auto" if !lacks_tang => TpmUse::IfEnrolled,
                    _ => TpmUse::Always,
                },
                allows_unbound,
                is_optional: method == "auto" && lacks_tang,
                tang,
            })),
        }
    }
}

/// Checks that parameters may be stored on the boot partition, which is never encrypted.
///
/// # Errors
/// The first parameter with a credential.
pub fn refuse_credentials(words: &[Word]) -> Result<(), String> {
    let has_credential = |word: &&Word| match word.key.as_str() {
        "etcd.discovery-user" => render(word).contains(':'),
        // These name a cluster or a type of token.
        key if key.ends_with("-token") => false,
        _ => word.value.as_ref().is_some_and(|it| !it.is_empty()) && redact(&render(word)) != render(word),
    };
    words.iter().find(has_credential).map_or(Ok(()), |word| {
        Err(format!(
            "{} contains a credential, but parameters are stored on the unencrypted boot partition; \
             set it with Environment= in a drop-in for its unit",
            redact(&word.key)
        ))
    })
}

/// Checks that a running machine can follow a change that leads to these parameters.
///
/// # Errors
/// The change would encrypt or decrypt the disk.
pub fn check_change(words: &[Word], is_encrypted: bool) -> Result<(), String> {
    match (Policy::of(words)?.is_some_and(|it| is_encrypted || !it.is_optional), is_encrypted) {
        (true, false) => {
            Err("a disk can be encrypted only at its first boot; retire the machine and install it again"
                .into())
        }
        (false, true) => {
            Err("an encrypted disk cannot be decrypted; retire the machine and install it again".into())
        }
        (true, true) | (false, false) => Ok(()),
    }
}

/// Whether `text` has the form of a UUID.
pub fn is_uuid(text: &str) -> bool {
    text.split('-').map(str::len).eq([8, 4, 4, 4, 12])
        && text.bytes().all(|it| it == b'-' || it.is_ascii_hexdigit())
}

/// Checks the name of an encrypted data disk in `/dev/mapper`.
///
/// # Errors
/// The expected form.
pub fn check_name(name: &str) -> Result<(), String> {
    let is_valid = name.len() <= 64
        && name.starts_with(|it: char| it.is_ascii_alphanumeric())
        && name.bytes().all(|it| it.is_ascii_alphanumeric() || b"-_.".contains(&it))
        && !["control", "installed", "slot", "var"].contains(&name);
    is_valid.then_some(()).ok_or_else(|| {
        "expected up to 64 letters, digits and ._-, except control, installed, slot and var".into()
    })
}

/// The encryption of a running machine. None of it is secret.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// Whether `/var` is encrypted.
    pub is_encrypted: bool,
    /// The encrypted disks, `/var` first. Empty until they have been checked.
    pub disks: Vec<Disk>,
    /// The ways of unlocking that worked at the last check: `tpm`, and the URLs of Tang servers.
    pub unlockers: Vec<String>,
    /// The systems to which the TPM releases the key, if it is one of the `unlockers`.
    pub binding: Option<Binding>,
    /// Whether `cmdline.txt` has parameters that no operator has confirmed.
    pub is_unconfirmed: bool,
    /// The differences from the policy.
    pub problems: Vec<String>,
    /// The first of them that concerns the TPM or a Tang server.
    #[serde(skip)]
    pub unlocker_problem: Option<String>,
}

/// The binding of a TPM to Proa's boot. In all states but the first, it releases the key to any system.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum Binding {
    /// It releases the key only to this machine's own releases, with confirmed parameters.
    Bound,
    /// The operator has set `proa.unbound-tpm`.
    Waived,
    /// The next boot of this release binds it.
    AfterReboot,
    /// The machine has not booted from its own disk.
    OtherMedium,
    /// The firmware does not measure the boot.
    Impossible,
    /// The release has not passed its health check, or the boot program has not been replaced.
    #[serde(other)]
    Pending,
}

/// An encrypted disk.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Disk {
    /// Its name in `/dev/mapper`.
    pub name: String,
    /// The UUID in its LUKS header.
    pub uuid: String,
    /// The names of the cluster keys that unlock it; empty if the disk is absent.
    pub cluster_keys: Vec<String>,
}

/// A locked machine's description of itself. It is not authenticated.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Locked {
    /// The machine ID; empty before the first complete boot.
    pub machine_id: String,
    /// The host name.
    pub name: String,
    /// The UUID of `/var`; empty if the machine cannot encrypt it, or cannot read its header.
    pub uuid: String,
    /// The names of the cluster keys that unlock it.
    pub cluster_keys: Vec<String>,
    /// The key to which the recovery key is encrypted.
    pub public_key: String,
    /// The reason why it has not unlocked itself.
    pub reason: String,
}

impl Locked {
    /// The fingerprint that its console shows.
    pub fn fingerprint(&self) -> String {
        proa_key::fingerprint(&self.public_key, &self.uuid)
    }

    /// Whether it has the key, but refuses its parameters.
    pub fn is_unconfirmed(&self) -> bool {
        self.reason.starts_with(UNCONFIRMED)
    }

    /// The problem in one line, for a machine with this name or address.
    pub fn describe(&self, machine: &str) -> String {
        let state = if self.uuid.is_empty() { "has stopped" } else { "is locked" };
        format!("{machine} {state}: {:.500}", proa_base::text::printable(&self.reason))
    }
}

/// A request to a locked machine.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Request {
    /// The result of [`proa_key::seal_recovery_key`]; `None` only reads the state.
    pub sealed_key: Option<String>,
}

/// A locked machine's response: its state before the request, or the reason why the key was rejected.
pub type Response = Result<Locked, String>;

#[cfg(test)]
mod tests {
    use proa_base::cmdline::parse;

    use super::*;

    #[test]
    fn a_doubtful_request_is_never_ignored() {
        #[rustfmt::skip]
        let cases = [
            ("proa.network=10.0.0.0/8 proa.key=a proa.install-disk=a", "none"),
            ("proa.encrypt proa.encrypt=false proa.tang=http://a",     "none"),
            ("proa.encrypt",                                           "Always []."),
            ("proa.encrypt=auto",                                      "Always [] optional"),
            ("proa.encrypt=auto proa.tang=http://a",                   r#"IfEnrolled ["http://a"]."#),
            ("proa.encrypt=true proa.tang=http://a",                   r#"Always ["http://a"]."#),
            ("proa.encrypt proa.unbound-tpm",                          "Always [] unbound"),
            ("proa.encrypt proa.unbound-tpm=ture",                     "invalid proa.unbound-tpm"),
            ("proa.tang=http://a:1,https://[::1]/b",                   r#"IfEnrolled ["http://a:1", "https://[::1]/b"]"#),
            ("proa.encrypt=tang proa.tang=http://a",                   r#"Never ["http://a"]"#),
            ("proa.encrypt=tang",                                      "requires proa.tang"),
            ("proa.encrypt=tpm proa.tang=http://a",                    "conflicts"),
            ("proa.encrypt=true proa.encrypt=ture",                    "invalid proa.encrypt"),
            ("proa.encryption=true",                                   "did you mean"),
            ("PROA.ENCRYPT",                                           "did you mean"),
            ("proa_encrypt=1",                                         "did you mean"),
            ("proa.tang=10.0.0.5",                                     "invalid proa.tang"),
            ("proa.tang=http://user:password@a",                       "invalid proa.tang"),
            ("proa.tang=http://a:99999",                               "invalid proa.tang"),
            ("proa.tang=http://a#short",                               "invalid proa.tang"),
            ("proa.tang=http://a,",                                    "invalid proa.tang"),
        ];
        for (line, want) in cases {
            let describe = |Policy { tpm, tang, is_optional, allows_unbound }| {
                let flag = |is_set, text| if is_set { text } else { "" };
                format!(
                    "{tpm:?} {tang:?}{}{}.",
                    flag(is_optional, " optional"),
                    flag(allows_unbound, " unbound")
                )
            };
            let got =
                Policy::of(&parse(line)).map_or_else(|error| error, |it| it.map_or("none".into(), describe));
            assert!(got.contains(want), "{line}: {got}");
        }
    }

    #[test]
    fn only_credentials_are_kept_off_the_boot_partition() {
        for line in ["update.proxy=http://a:b@c", "etcd.discovery-password=a", "etcd.discovery-user=a:b"] {
            assert!(refuse_credentials(&parse(line)).is_err(), "{line}");
        }
        let public =
            "update.proxy=http://c etcd.initial-cluster-token=a etcd.discovery-user=a fleet.etcd-password=";
        assert_eq!(refuse_credentials(&parse(public)), Ok(()));
    }
}
