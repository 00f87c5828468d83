//! The attempts of a boot to unlock `/var` by itself.

use proa_key::Keys;

use super::gate::{Gate, Unconfirmed};
use super::header::{Header, TPM};
use super::locked::Link;
use super::policy::{self, ZERO};
use super::tang::{recover_from_tang, tang_tokens};
use super::tpm::{NO_TPM, has_tpm};
use super::volume::Credential;
use super::{About, Result};

/// The attempts with a bound TPM, which gets no more once the network has started.
const TPM_ATTEMPTS: usize = 3;
const CHANGED: &str = "the firmware, the boot program, the release or the parameters have changed (if you do not know \
                       why, reinstall the machine instead of sending it a key)";

pub struct Unlocking<'a> {
    gate: &'a Gate<'a>,
    /// A cluster key that was passed to this boot.
    keys: Option<Keys>,
    /// The failure of a bound TPM.
    tpm_error: Option<String>,
}

impl<'a> Unlocking<'a> {
    pub fn new(gate: &'a Gate<'a>, keys: Option<Keys>) -> Self {
        Self { gate, keys, tpm_error: None }
    }

    /// Tries the TPM, the cluster key, and the Tang servers.
    pub fn attempt(&mut self, link: Link) -> Result {
        if let Some(outcome) = self.gate.outcome() {
            return outcome;
        }
        let header = self.gate.volume.header().about("cannot read the LUKS2 header of /var")?;
        if !header.encrypts_everything() {
            return Err("the LUKS2 header of /var names another cipher than Proa's".into());
        }
        let mut errors = Vec::new();
        if header.tokens(TPM).next().is_some() {
            let Err(error) = self.tpm_error.clone().map_or_else(|| self.try_tpm(&header), Err) else {
                return Ok(());
            };
            self.tpm_error = header.is_bound().then(|| error.clone());
            errors.push(error);
        }
        if let Some(keys) = &self.keys {
            // Whoever has put it there is an operator.
            let opens = |(name, key): &(String, String)| {
                header.cluster_keys().contains(name)
                    && self
                        .gate
                        .open(Credential::Passphrase(key), "the cluster key", Unconfirmed::Confirm)
                        .is_ok()
            };
            if self.gate.volume.recovery_keys(keys)?.iter().any(opens) {
                return Ok(());
            }
            errors.push(format!(
                "the cluster key {} that this boot was given does not unlock it",
                keys.names()
            ));
        }
        for (_, token) in tang_tokens(&header).filter(|_| self.gate.outcome().is_none()) {
            if link == Link::Offline {
                errors.push("there is no network to reach a Tang server".into());
                break;
            }
            let open = |key: String| {
                self.gate.open(Credential::Passphrase(&key), "a Tang server", Unconfirmed::Refuse)
            };
            errors.extend(recover_from_tang(token).and_then(open).err());
        }
        self.gate.outcome().unwrap_or_else(|| match errors.is_empty() {
            true => Err("neither a TPM nor a Tang server is enrolled".into()),
            false => Err(errors.join("; ")),
        })
    }

    fn try_tpm(&self, header: &Header) -> Result {
        if !has_tpm() {
            return Err(NO_TPM.into());
        }
        let boot = self.gate.boot;
        let current = boot
            .firmware
            .as_ref()
            .map(|it| policy::digest(&policy::predict(it, &boot.root_hash, &boot.parameters())));
        let matching = header
            .tokens(TPM)
            .filter(|(_, it)| it.policy().is_some_and(|it| it == ZERO || Ok(it) == current));
        let mut result = Err(current.map_or_else(ToString::to_string, |_| CHANGED.to_owned()));
        for (id, _) in Vec::from_iter(matching).repeat(if header.is_bound() { TPM_ATTEMPTS } else { 1 }) {
            if self.gate.outcome().is_none() {
                result = self.gate.open(Credential::Tpm(id), "the TPM", Unconfirmed::Refuse);
            }
        }
        result.about("the TPM does not unlock it")
    }
}
