//! The metadata of a LUKS2 header, and the plan for its recovery keys.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;

use proa_update_model::hash::Sha256;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::policy::ZERO;

/// The keyslot of the machine key. cryptsetup gives the lowest free one to the TPM and to an operator's own keys.
pub const MACHINE_SLOT: u32 = 31;
const RECOVERY_SLOTS: RangeInclusive<u32> = 16..=30;

pub const RECOVERY: &str = "proa-recovery";
pub const TPM: &str = "systemd-tpm2";
pub const TANG: &str = "clevis";

/// The output of `cryptsetup luksDump --dump-json-metadata`.
#[derive(Clone, Debug, Default, Deserialize)]
pub struct Header {
    pub keyslots: BTreeMap<u32, Value>,
    pub tokens: BTreeMap<u32, Token>,
    #[serde(default)]
    pub segments: BTreeMap<u32, Value>,
}

/// The description of a way to get a keyslot's passphrase.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Token {
    #[serde(rename = "type")]
    pub kind: String,
    pub keyslots: Vec<String>,
    /// The name of a cluster key, or a Tang server. Empty in a token that Proa has not written.
    #[serde(rename = "proa-name", default, skip_serializing_if = "String::is_empty")]
    pub name: String,
    #[serde(flatten)]
    pub rest: BTreeMap<String, Value>,
}

impl Token {
    pub fn new(kind: &str, slot: u32, name: &str) -> Self {
        Self { kind: kind.into(), keyslots: vec![slot.to_string()], name: name.into(), rest: BTreeMap::new() }
    }

    pub fn slot(&self) -> Option<u32> {
        self.keyslots.first()?.parse().ok()
    }

    /// A field of the token's own type; empty if it is no string.
    pub fn text(&self, name: &str) -> &str {
        self.rest.get(name).and_then(Value::as_str).unwrap_or_default()
    }

    /// The digest of a TPM token's policy; zero if it names no PCR.
    pub fn policy(&self) -> Option<Sha256> {
        match self.rest.get("tpm2-pcrs")?.as_array()?.is_empty() {
            true => Some(ZERO),
            false => self.text("tpm2-policy-hash").parse().ok(),
        }
    }
}

/// One atomic change to a header.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    /// Adds the recovery key of this cluster key.
    AddSlot(u32, String),
    AddToken(Token),
    RemoveToken(u32),
    RemoveSlot(u32),
}

impl Header {
    /// The tokens of one type that have a keyslot, with their IDs.
    pub fn tokens(&self, kind: &'static str) -> impl Iterator<Item = (u32, &Token)> {
        let is_usable = move |token: &Token| token.kind == kind && token.slot().is_some();
        self.tokens.iter().filter(move |(_, token)| is_usable(token)).map(|(id, token)| (*id, token))
    }

    /// Whether the TPM has keyslots, and releases each one only to a measured boot.
    pub fn is_bound(&self) -> bool {
        self.tokens(TPM).next().is_some() && self.tokens(TPM).all(|(_, token)| token.policy() != Some(ZERO))
    }

    /// Whether all data is encrypted. A header is not authenticated, and could present a thief's plain text as `/var`.
    pub fn encrypts_everything(&self) -> bool {
        self.segments.values().all(|it| it["type"] == "crypt" && it["encryption"] == "aes-xts-plain64")
    }

    /// The names of the cluster keys that unlock the disk.
    pub fn cluster_keys(&self) -> Vec<String> {
        self.tokens(RECOVERY).map(|(_, token)| token.name.clone()).collect()
    }

    /// The steps after which exactly the `wanted` cluster keys unlock the disk.
    ///
    /// A token exists only while its keyslot is complete, and no key is removed before all wanted ones are
    /// added. The steps can therefore be interrupted anywhere, and planned again.
    pub fn plan_recovery(&self, wanted: &[String]) -> Result<Vec<Step>, String> {
        let used = Vec::from_iter(self.tokens(RECOVERY).filter_map(|(_, token)| token.slot()));
        let empty = self.tokens.iter().filter(|(_, token)| token.kind == RECOVERY && token.slot().is_none());
        let mut steps = Vec::from_iter(empty.map(|(id, _)| Step::RemoveToken(*id)));
        let mut free = RECOVERY_SLOTS.filter(|slot| !used.contains(slot));
        steps.extend(free.clone().filter(|slot| self.keyslots.contains_key(slot)).map(Step::RemoveSlot));
        let mut enrolled = self.cluster_keys();
        for name in wanted {
            if !enrolled.contains(name) {
                let slot = free.next().ok_or("all keyslots for cluster keys are in use")?;
                steps.extend([
                    Step::AddSlot(slot, name.clone()),
                    Step::AddToken(Token::new(RECOVERY, slot, name)),
                ]);
                enrolled.push(name.clone());
            }
        }
        for (id, token) in
            self.tokens(RECOVERY).filter(|(_, it)| !wanted.is_empty() && !wanted.contains(&it.name))
        {
            steps.push(Step::RemoveToken(id));
            steps.extend(token.slot().map(Step::RemoveSlot));
        }
        Ok(steps)
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    /// A keyslot's value is the name of the key that opens it.
    fn apply(header: &mut Header, step: Step) {
        match step {
            Step::AddSlot(slot, name) => assert!(header.keyslots.insert(slot, name.into()).is_none()),
            Step::AddToken(token) => {
                header.tokens.insert((0..).find(|id| !header.tokens.contains_key(id)).unwrap(), token);
            }
            Step::RemoveToken(id) => drop(header.tokens.remove(&id).unwrap()),
            Step::RemoveSlot(slot) => drop(header.keyslots.remove(&slot).unwrap()),
        }
        assert!(header.tokens(RECOVERY).all(|(_, it)| header.keyslots[&it.slot().unwrap()] == it.name));
        assert!(!header.cluster_keys().is_empty());
    }

    #[test]
    fn a_cluster_key_unlocks_the_disk_wherever_a_change_is_interrupted() {
        let sets = ["a", "b", "a b", "b c", "c c", ""]
            .map(|it| Vec::from_iter(it.split_whitespace().map(str::to_owned)));
        let start = r#"{"keyslots": {"1": "own", "16": "a", "31": "machine"}, "tokens": {
            "0": {"type": "proa-recovery", "keyslots": ["16"], "proa-name": "a"},
            "1": {"type": "proa-recovery", "keyslots": [], "proa-name": "b"}}}"#;
        for (first, limit) in sets.iter().flat_map(|it| (0..8).map(move |limit| (it, limit))) {
            for last in sets.iter().filter(|it| !it.is_empty()) {
                let mut header: Header = serde_json::from_str(start).unwrap();
                header
                    .plan_recovery(first)
                    .unwrap()
                    .into_iter()
                    .take(limit)
                    .for_each(|it| apply(&mut header, it));
                header.plan_recovery(last).unwrap().into_iter().for_each(|it| apply(&mut header, it));
                let mut keys = Vec::from_iter(header.keyslots.values().filter_map(Value::as_str));
                let mut want = Vec::from_iter(last.iter().map(String::as_str).chain(["machine", "own"]));
                keys.sort_unstable();
                want.dedup();
                assert_eq!(keys, want, "{first:?} for {limit} steps");
                assert_eq!(header.plan_recovery(last), Ok(Vec::new()));
            }
        }
    }
}
