//! The releases and parameters with which a machine may unlock itself.
//!
//! The record is inside `/var`. Only an operator's action adds to it, and never a look at the disk, which a thief
//! can write.

use std::collections::BTreeSet;
use std::path::Path;
use std::{fs, io};

use proa_base::file;
use proa_update_model::hash::Sha256;
use serde::{Deserialize, Serialize};

use super::measurement::{Boot, Unmeasured};
use super::policy::{Pcrs, Seal, predict};
use super::{About, Result};

const FILE: &str = "var/lib/proa/encryption/trust.json";

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Trust {
    /// The root hashes of the slots.
    pub releases: BTreeSet<Sha256>,
    /// The confirmed values of [`Boot::parameters`]. There are several while a change may still be reverted.
    pub parameters: BTreeSet<String>,
    /// The parameters that the boot loader may pass.
    pub loader: BTreeSet<String>,
    /// Whether the next boot may start 0.2.0, which measures nothing and does not keep this record.
    pub is_suspended: bool,
    /// Whether the TPM may stay unbound while it cannot be bound. The header cannot tell: anyone can add a token.
    pub is_unbound: bool,
}

impl Trust {
    /// The first record of an existing disk. If its boot is measured, it is not from 0.2.0, and has lost the record.
    pub fn adopt(boot: &Boot, loader: Vec<String>) -> Self {
        let is_old = boot.firmware.is_err();
        Self {
            is_suspended: is_old,
            is_unbound: is_old,
            loader: loader.into_iter().collect(),
            ..Self::default()
        }
        .admit(boot)
    }

    /// The record below `root`; `None` on a disk that only 0.2.0 has run. A damaged one confirms nothing.
    pub fn load(root: &Path) -> Result<Option<Self>> {
        match fs::read(root.join(FILE)) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            read => Ok(Some(serde_json::from_slice(&read.about(FILE)?).unwrap_or_default())),
        }
    }

    pub fn save(&self, root: &Path) -> Result {
        file::replace_secret(&root.join(FILE), &serde_json::to_vec(self).about(FILE)?).about(FILE)
    }

    /// The differences between a boot's parameters and the confirmed ones; `None` if it may continue.
    pub fn unconfirmed(&self, boot: &Boot) -> Option<String> {
        let current = boot.parameters();
        let mut differences = Vec::from_iter(
            boot.loader.iter().filter(|it| !self.loader.contains(*it)).map(|it| format!("+{it}")),
        );
        if !self.parameters.contains(&current) {
            let nearest = self.parameters.iter().map(|it| difference(it, &current)).min_by_key(Vec::len);
            let found = nearest.unwrap_or_else(|| difference("", &current));
            differences.extend(if found.is_empty() { vec!["a different order".to_owned()] } else { found });
        }
        (!self.is_suspended && !differences.is_empty()).then(|| differences.join(" "))
    }

    /// The record after a boot that has opened `/var`.
    pub fn admit(mut self, boot: &Boot) -> Self {
        if !self.releases.contains(&boot.root_hash) && self.releases.len() > 2 {
            self.releases.clear();
        }
        self.releases.insert(boot.root_hash);
        self.parameters.insert(boot.parameters());
        self.loader.extend(boot.loader.iter().cloned());
        self
    }

    /// Forgets the parameters that no boot will use: all but `kept`, unless none of those is confirmed.
    pub fn keep_only(&mut self, kept: &[String]) {
        if kept.iter().any(|it| self.parameters.contains(it)) {
            self.parameters.retain(|it| kept.contains(it));
        }
    }

    /// The values to which the TPM should release the key, given the keyslots that it has. No values stand for any
    /// boot, which `allows_unbound` requests.
    ///
    /// # Errors
    /// The TPM cannot be bound to this boot, and its keyslots stay as they are.
    pub fn chains(
        &self,
        boot: &Boot,
        seals: &[Seal],
        allows_unbound: bool,
    ) -> std::result::Result<Vec<Pcrs>, Unmeasured> {
        let was_unbound = self.is_unbound && !seals.is_empty();
        match &boot.firmware {
            Err(Unmeasured::NoTpm) => Err(Unmeasured::NoTpm),
            _ if allows_unbound || self.is_suspended && !seals.is_empty() => Ok(vec![Pcrs::new()]),
            // Another medium may be gone by the next boot, and an update must not lock a machine.
            Ok(firmware) if boot.is_from_own_disk || !was_unbound => {
                let of = |release| self.parameters.iter().map(move |it| predict(firmware, release, it));
                Ok(self.releases.iter().flat_map(of).collect())
            }
            _ if was_unbound => Ok(vec![Pcrs::new()]),
            firmware => Err(firmware.clone().err().unwrap_or(Unmeasured::BootProgram)),
        }
    }
}

fn difference(old: &str, new: &str) -> Vec<String> {
    let [old, new] = [old, new].map(|it| BTreeSet::from_iter(it.split_whitespace()));
    let added = new.difference(&old).map(|it| format!("+{it}"));
    added.chain(old.difference(&new).map(|it| format!("-{it}"))).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn boot(file: &str, loader: &str) -> Boot {
        Boot {
            root_hash: Sha256([1; 32]),
            file: file.into(),
            options: String::new(),
            loader: loader.split_whitespace().map(str::to_owned).collect(),
            firmware: Ok(Pcrs::from([(4, Sha256([4; 32]))])),
            is_from_own_disk: true,
            is_removable: false,
        }
    }

    #[test]
    fn every_change_of_the_parameters_needs_a_confirmation() {
        let trust = Trust::default().admit(&boot("a=1 b=2", "console=ttyS0 quiet"));
        let with_option = Boot { options: "systemd.debug_shell".into(), ..boot("a=1 b=2", "") };
        #[rustfmt::skip]
        let cases = [
            ("the same",       boot("a=1 b=2", "quiet console=ttyS0"), None),
            ("another loader", boot("a=1 b=2", "quiet"),               None),
            ("a shell",        boot("a=1 b=2 proa.autologin", ""),     Some("+proa.autologin")),
            ("a typed shell",  boot("a=1 b=2", "proa.autologin"),      Some("+proa.autologin")),
            ("a value",        boot("a=1 b=3", ""),                    Some("+b=3 -b=2")),
            ("a removal",      boot("a=1", ""),                        Some("-b=2")),
            ("the order",      boot("b=2 a=1", ""),                    Some("a different order")),
            ("a variable",     with_option,                            Some("+systemd.debug_shell")),
        ];
        for (name, boot, want) in cases {
            assert_eq!(trust.unconfirmed(&boot).as_deref(), want, "{name}");
            assert_eq!(trust.clone().admit(&boot).unconfirmed(&boot), None, "{name}");
            assert_eq!(Trust { is_suspended: true, ..trust.clone() }.unconfirmed(&boot), None, "{name}");
            assert!(Trust::default().unconfirmed(&boot).is_some(), "{name}");
        }
    }

    #[test]
    fn an_edited_file_displaces_no_confirmed_parameters() {
        let mut trust = Trust::default().admit(&boot("old", "")).admit(&boot("new", ""));
        trust.keep_only(&["edited".into()]);
        assert_eq!(trust.parameters.len(), 2);
        trust.keep_only(&["new".into(), "edited".into()]);
        assert_eq!(Vec::from_iter(trust.parameters), ["new"]);
    }

    #[test]
    fn a_bound_tpm_is_unbound_only_on_request() {
        let (measured, bios) = (boot("", ""), Boot { firmware: Err(Unmeasured::Bios), ..boot("", "") });
        let network = Boot { is_from_own_disk: false, ..boot("", "") };
        let seal = |policy| vec![Seal { token: 0, slot: 0, policy, is_foreign: true }];
        let (bound, unbound) = (seal(Sha256([9; 32])), seal(Sha256([0; 32])));
        #[rustfmt::skip]
        let cases = [
            ("a new disk",             &measured, &Vec::new(), false, false, "bound"),
            ("a new disk with a BIOS", &bios,     &Vec::new(), false, false, "refused"),
            ("the operator's choice",  &bios,     &Vec::new(), false, true,  "unbound"),
            ("a disk of 0.2.0",        &measured, &unbound,    false, false, "bound"),
            ("the same with a BIOS",   &bios,     &unbound,    false, false, "unbound"),
            ("the same from a server", &network,  &unbound,    false, false, "unbound"),
            ("a rollback to 0.2.0",    &measured, &bound,      true,  false, "unbound"),
            ("the same with Tang",     &bios,     &Vec::new(), true,  false, "refused"),
            ("a bound disk in a BIOS", &bios,     &bound,      false, false, "refused"),
            ("another boot medium",    &network,  &bound,      false, false, "bound"),
        ];
        for (name, boot, seals, is_suspended, allows_unbound, want) in cases {
            let trust = Trust { is_suspended, is_unbound: *seals == unbound, ..Trust::default() }.admit(boot);
            let got = match trust.chains(boot, seals, allows_unbound).as_deref() {
                Err(_) => "refused",
                Ok([only]) if only.is_empty() => "unbound",
                Ok([_]) => "bound",
                Ok(_) => "several",
            };
            assert_eq!(got, want, "{name}");
        }
        // A thief adds a token, destroys the record, and boots from a stick.
        let chains = Trust::adopt(&network, Vec::new()).chains(&network, &[bound, unbound].concat(), false);
        assert!(chains.is_ok_and(|all| all.len() == 1 && !all[0].is_empty()));
    }
}
