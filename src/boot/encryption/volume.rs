//! A LUKS2 volume, and the changes that cryptsetup makes to it.

use std::fs::File;

use proa_key::Keys;

use super::header::{Header, MACHINE_SLOT, Step, Token};
use super::tools::{KeyFile, run};
use super::{About, Result};

/// All keys are random, so a slow or memory-hard derivation would add nothing.
const KEY_DERIVATION: [&str; 2] = ["--pbkdf=pbkdf2", "--pbkdf-force-iterations=1000"];

/// The path of a block device with a LUKS2 header.
#[derive(Clone)]
pub struct Volume(pub String);

/// A way to unlock a volume.
#[derive(Clone, Copy)]
pub enum Credential<'a> {
    Passphrase(&'a str),
    /// The ID of one of the TPM's tokens.
    Tpm(u32),
}

impl Volume {
    fn cryptsetup(&self, arguments: &[&str], input: &str) -> Result<String> {
        run(&[&["cryptsetup", "--batch-mode"], arguments, &[&self.0]].concat(), input)
    }

    /// Creates the header, whose only keyslot has the machine key.
    pub fn format(&self, machine_key: &str, options: &[String]) -> Result {
        // With larger sectors, the volume would not open after its partition has grown by an odd amount.
        self.format_with_sectors(machine_key, crate::sys::sector_bytes(&self.0).about(&self.0)?, options)
    }

    pub fn format_with_sectors(&self, machine_key: &str, sector_bytes: u32, options: &[String]) -> Result {
        let (slot, sector) = (format!("--key-slot={MACHINE_SLOT}"), format!("--sector-size={sector_bytes}"));
        let fixed =
            ["luksFormat", "--type=luks2", "--luks2-metadata-size=64k", "--key-file=-", &slot, &sector];
        let options = Vec::from_iter(options.iter().map(String::as_str));
        self.cryptsetup(&[&fixed[..], &KEY_DERIVATION, &options].concat(), machine_key).map(drop)
    }

    pub fn header(&self) -> Result<Header> {
        serde_json::from_str(&self.cryptsetup(&["luksDump", "--dump-json-metadata"], "")?)
            .about("invalid LUKS2 header")
    }

    pub fn uuid(&self) -> Result<String> {
        Ok(self.cryptsetup(&["luksUUID"], "")?.trim().to_owned())
    }

    fn open_with(&self, credential: Credential, arguments: &[&str]) -> Result {
        let id;
        let (options, input): (&[&str], _) = match credential {
            Credential::Passphrase(passphrase) => {
                (&["--key-file=-", "--disable-external-tokens"], passphrase)
            }
            Credential::Tpm(token) => {
                id = token.to_string();
                (&["--token-only", "--token-id", &id], "")
            }
        };
        run(&[&["cryptsetup", "open", &self.0], arguments, options].concat(), input).map(drop)
    }

    /// Creates `/dev/mapper/NAME`.
    pub fn open(&self, credential: Credential, name: &str) -> Result {
        self.open_with(credential, &[name, "--allow-discards"])
    }

    /// Checks a credential without opening the volume.
    pub fn test(&self, credential: Credential) -> Result {
        self.open_with(credential, &["--test-passphrase"])
    }

    pub fn add_slot(&self, slot: u32, authorization: &str, passphrase: &str) -> Result {
        let (existing, slot) = (KeyFile::new(authorization)?, format!("--new-key-slot={slot}"));
        let fixed = ["luksAddKey", "--key-file", &existing.path, "--new-keyfile=-", &slot];
        self.cryptsetup(&[&fixed[..], &KEY_DERIVATION].concat(), passphrase).and_then(|_| self.flush())
    }

    pub fn remove_slot(&self, slot: u32) -> Result {
        // With an empty input and --batch-mode, it requires no other key.
        run(&["cryptsetup", "--batch-mode", "luksKillSlot", &self.0, &slot.to_string()], "").map(drop)
    }

    pub fn add_token(&self, token: &Token) -> Result {
        self.cryptsetup(&["token", "import"], &serde_json::to_string(token).about("invalid token")?).map(drop)
    }

    pub fn remove_token(&self, id: u32) -> Result {
        self.cryptsetup(&["token", "remove", &format!("--token-id={id}")], "").map(drop)
    }

    fn flush(&self) -> Result {
        File::open(&self.0).and_then(|device| device.sync_all()).about(&self.0)
    }

    /// The recovery key for each cluster key, with that key's name.
    pub fn recovery_keys(&self, keys: &Keys) -> Result<Vec<(String, String)>> {
        let uuid = self.uuid()?;
        Ok(keys.all().map(|key| (key.cluster(), key.wrapping_key().recovery_key(&uuid))).collect())
    }

    /// Makes `keys` the only cluster keys that unlock the volume.
    pub fn set_cluster_keys(&self, machine_key: &str, keys: &Keys) -> Result {
        let names = Vec::from_iter(keys.all().map(proa_key::ClusterKey::cluster));
        for step in self.header()?.plan_recovery(&names)? {
            match step {
                Step::AddSlot(slot, name) => {
                    let found = self.recovery_keys(keys)?.into_iter().find(|(it, _)| *it == name);
                    let (_, passphrase) = found.expect("the plan adds only wanted keys");
                    self.add_slot(slot, machine_key, &passphrase)?;
                    self.test(Credential::Passphrase(&passphrase))?;
                }
                Step::AddToken(token) => self.add_token(&token)?,
                Step::RemoveToken(id) => self.remove_token(id)?,
                Step::RemoveSlot(slot) => self.remove_slot(slot)?,
            }
        }
        self.flush()
    }
}
