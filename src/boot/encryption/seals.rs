//! The TPM's keyslots, through systemd-cryptenroll.
//!
//! Its storage key is exempt from dictionary attack protection, whose counter would otherwise grow with each power
//! cut.

use data_encoding::BASE64;

use super::Result;
use super::header::{Header, TPM, Token};
use super::policy::{self, Pcrs, Seal, Step};
use super::tools::{KeyFile, run};
use super::tpm::{DEVICE, read_pcr, srk_name};
use super::volume::{Credential, Volume};

/// The keyslots in a header that are sealed to any TPM.
pub fn seals(header: &Header) -> Result<Vec<Seal>> {
    let name = srk_name()?;
    let seal = |(id, token): (u32, &Token)| {
        // The serialized key contains its name.
        let key = BASE64.decode(token.text("tpm2_srk").as_bytes()).unwrap_or_default();
        let is_own = name.as_ref().is_some_and(|name| key.windows(name.len()).any(|it| it == name));
        Some(Seal { token: id, slot: token.slot()?, policy: token.policy()?, is_foreign: !is_own })
    };
    Ok(header.tokens(TPM).filter_map(seal).collect())
}

/// Makes the TPM unlock the volume with exactly the `wanted` values.
///
/// Values that the TPM has now are tested. The others cannot be, so their policy is compared with the expected one.
pub fn set(volume: &Volume, machine_key: &str, wanted: &[Pcrs]) -> Result {
    let header = volume.header()?;
    remove_incomplete(volume, &header)?;
    for step in policy::plan(&seals(&header)?, wanted) {
        match step {
            Step::Add(pcrs) => add(volume, machine_key, &pcrs)?,
            Step::Remove(seal) => {
                volume.remove_slot(seal.slot).and_then(|()| volume.remove_token(seal.token))?
            }
        }
    }
    Ok(())
}

/// Removes all of the TPM's keyslots, which needs no TPM.
pub fn remove_all(volume: &Volume) -> Result {
    let header = volume.header()?;
    header.tokens(TPM).filter_map(|(_, token)| token.slot()).try_for_each(|slot| volume.remove_slot(slot))?;
    remove_incomplete(volume, &volume.header()?)
}

/// Removes the tokens whose keyslot is gone. One of them would keep systemd-cryptenroll from adding its policy.
fn remove_incomplete(volume: &Volume, header: &Header) -> Result {
    let mut incomplete = header.tokens.iter().filter(|(_, it)| it.kind == TPM && it.slot().is_none());
    incomplete.try_for_each(|(id, _)| volume.remove_token(*id))
}

fn add(volume: &Volume, machine_key: &str, pcrs: &Pcrs) -> Result {
    let key = KeyFile::new(machine_key)?;
    let values = Vec::from_iter(pcrs.iter().map(|(index, value)| format!("{index}:sha256={value}")));
    let values = format!("--tpm2-pcrs={}", values.join("+"));
    // Without the empty paths, it would add a policy from files that it finds.
    let alone = ["--tpm2-public-key=", "--tpm2-pcrlock="];
    let options = ["--unlock-key-file", &key.path, "--tpm2-device", DEVICE, &values, &volume.0];
    run(&[&["systemd-cryptenroll"], &alone[..], &options].concat(), "")?;
    let is_new = |seal: &Seal| !seal.is_foreign && seal.policy == policy::digest(pcrs);
    let seal = seals(&volume.header()?)?.into_iter().find(is_new);
    let seal = seal.ok_or("systemd-cryptenroll has not added the expected keyslot")?;
    if pcrs.iter().all(|(index, value)| read_pcr(*index) == Ok(*value)) {
        volume.test(Credential::Tpm(seal.token)).inspect_err(|_| drop(volume.remove_slot(seal.slot)))?;
    }
    Ok(())
}
