//! The boot chains to which the TPM releases the key, and the plan for their keyslots.
//!
//! The firmware measures itself and the boot program. `/init` continues the chain in [`BOOT_PCR`]: the first stage
//! measures the slot's root hash, the second the parameters, and then [`END`], whichever way it has opened `/var`.
//! No later program can therefore unseal anything.
//!
//! **These events are a stored format.** An installed first stage makes the first one for all later releases, and a
//! release predicts the second one for its successor.

use std::collections::BTreeMap;

use proa_update_model::hash::Sha256;

use super::tpm::SHA256;

/// The PCR of Proa's own events. Software cannot reset it.
pub const BOOT_PCR: u8 = 15;
/// The last event of every boot.
pub const END: &str = "proa end";
pub const ZERO: Sha256 = Sha256([0; 32]);

/// The values of some PCRs, by their index.
pub type Pcrs = BTreeMap<u8, Sha256>;

pub fn slot_event(root_hash: &Sha256) -> String {
    format!("proa slot {root_hash}")
}

pub fn parameters_event(parameters: &str) -> String {
    format!("proa parameters {parameters}")
}

/// The value of a PCR after these events.
pub fn replay(events: &[String]) -> Sha256 {
    events.iter().fold(ZERO, |value, event| Sha256::of_parts(&[&value.0, &Sha256::of(event.as_bytes()).0]))
}

/// The PCRs at the moment at which a release unlocks `/var` with these parameters.
pub fn predict(firmware: &Pcrs, root_hash: &Sha256, parameters: &str) -> Pcrs {
    let value = replay(&[slot_event(root_hash), parameters_event(parameters)]);
    firmware.clone().into_iter().chain([(BOOT_PCR, value)]).collect()
}

/// The digest of a policy that requires these values; without any, that of the empty policy.
///
/// Source: "Trusted Platform Module Library", part 3, `TPM2_PolicyPCR`.
pub fn digest(pcrs: &Pcrs) -> Sha256 {
    const POLICY_PCR: [u8; 4] = [0, 0, 1, 0x7f];
    if pcrs.is_empty() {
        return ZERO;
    }
    let mask = pcrs.keys().fold(0u32, |mask, index| mask | 1 << index).to_le_bytes();
    let values = Sha256::of_parts(&Vec::from_iter(pcrs.values().map(|it| &it.0[..])));
    Sha256::of_parts(&[&ZERO.0, &POLICY_PCR, &[0, 0, 0, 1], &SHA256, &[3], &mask[..3], &values.0])
}

/// A keyslot whose passphrase is sealed to a TPM.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Seal {
    pub token: u32,
    pub slot: u32,
    /// The [`digest`] of its policy.
    pub policy: Sha256,
    /// Whether it belongs to another TPM, or to this one before it was cleared.
    pub is_foreign: bool,
}

/// One change to the TPM's keyslots.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step {
    Add(Pcrs),
    Remove(Seal),
}

/// The steps after which the TPM unlocks the disk with exactly the `wanted` values.
///
/// No working keyslot is removed before all wanted ones exist. A foreign one goes first if it has a wanted policy,
/// because systemd-cryptenroll would then report success and do nothing.
pub fn plan(seals: &[Seal], wanted: &[Pcrs]) -> Vec<Step> {
    let wanted = BTreeMap::from_iter(wanted.iter().map(|pcrs| (digest(pcrs), pcrs)));
    let blocking = seals.iter().filter(|it| it.is_foreign && wanted.contains_key(&it.policy));
    let missing =
        wanted.iter().filter(|(policy, _)| !seals.iter().any(|it| !it.is_foreign && it.policy == **policy));
    let unwanted = seals.iter().filter(|it| !wanted.contains_key(&it.policy));
    let additions = missing.map(|(_, pcrs)| Step::Add((*pcrs).clone()));
    blocking.copied().map(Step::Remove).chain(additions).chain(unwanted.copied().map(Step::Remove)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn chain(release: u8) -> Pcrs {
        predict(&Pcrs::from([(4, Sha256([4; 32]))]), &Sha256([release; 32]), "a=b")
    }

    /// The values are from swtpm and tpm2-tools. If they change, installed machines are locked by their next update.
    #[test]
    fn the_events_and_the_policy_keep_their_format() {
        assert_eq!(
            chain(1)[&BOOT_PCR].to_string(),
            "e18f0e01bf5333fda0f147d9f036632c8b32e33786222735c4f5af155d9949cb"
        );
        assert_eq!(
            digest(&chain(1)).to_string(),
            "33d53f8277c40f0c1feb40c81b2f877ca23719973414ab7863e018fe5369a72b"
        );
    }

    #[test]
    fn a_chain_that_stays_wanted_unlocks_wherever_a_change_is_interrupted() {
        let chains = [Pcrs::new(), chain(1), chain(2)];
        let subset =
            |bits: u32| Vec::from_iter((0..3).filter(|it| bits >> it & 1 == 1).map(|it| chains[it].clone()));
        for (own, foreign, wanted) in (0..512).map(|it| (subset(it), subset(it >> 3), subset(it >> 6))) {
            let policies = own.iter().map(|it| (it, false)).chain(foreign.iter().map(|it| (it, true)));
            let seal =
                |(token, (pcrs, is_foreign))| Seal { token, slot: token, policy: digest(pcrs), is_foreign };
            let mut seals = Vec::from_iter((0..).zip(policies).map(seal));
            let works =
                |seals: &[Seal], pcrs| seals.iter().any(|it| !it.is_foreign && it.policy == digest(pcrs));
            for (token, step) in (10..).zip(plan(&seals, &wanted)) {
                match step {
                    Step::Remove(removed) => seals.retain(|it| *it != removed),
                    Step::Add(pcrs) => {
                        assert!(seals.iter().all(|it| it.policy != digest(&pcrs)));
                        seals.push(Seal { token, slot: token, policy: digest(&pcrs), is_foreign: false });
                    }
                }
                let is_complete = wanted.iter().all(|it| works(&seals, it));
                assert!(own.iter().all(|it| works(&seals, it) || is_complete && !wanted.contains(it)));
            }
            assert_eq!(seals.len(), wanted.len());
            assert!(wanted.iter().all(|it| works(&seals, it)));
        }
    }
}
