//! Unattended unlocking by the TPM and by Tang servers.
//!
//! The TPM is used through systemd-cryptenroll. Its storage key is exempt from dictionary attack protection,
//! whose counter would otherwise grow with each power cut.

use std::path::Path;

use serde_json::{Map, Value, json};

use super::header::{Header, MACHINE_SLOT, TANG, TPM, Token};
use super::tools::{KeyFile, run};
use super::volume::{Credential, Volume};
use super::{About, Result};

/// Only a TPM 2.0 has a resource manager.
const TPM_DEVICE: &str = "/dev/tpmrm0";
pub const NO_TPM: &str = "this machine has no TPM 2.0";
/// The parts of a JWE, in the order of its compact form. Source: RFC 7516, section 7.
const JWE_PARTS: [&str; 5] = ["protected", "encrypted_key", "iv", "ciphertext", "tag"];

pub fn has_tpm() -> bool {
    Path::new(TPM_DEVICE).exists()
}

/// Adds a keyslot for the TPM, in place of those that no longer work.
///
/// It is bound to no PCR, so that updates, rollbacks and new firmware cannot lock the machine.
pub fn bind_tpm(volume: &Volume, machine_key: &str) -> Result {
    let (header, key) = (volume.header()?, KeyFile::new(machine_key)?);
    // systemd-cryptenroll does nothing if a token has the same policy, even one of another TPM.
    header.tokens(TPM).try_for_each(|(id, _)| volume.remove_token(id))?;
    let options = ["--unlock-key-file", &key.path, "--tpm2-device", TPM_DEVICE, "--tpm2-pcrs=", &volume.0];
    if let Err(error) = run(&[&["systemd-cryptenroll"], &options[..]].concat(), "") {
        // The TPM may work again later.
        header.tokens(TPM).try_for_each(|(_, token)| volume.add_token(token))?;
        return Err(error);
    }
    volume.test(Credential::Tpm)?;
    header.tokens(TPM).filter_map(|(_, token)| token.slot()).try_for_each(|slot| volume.remove_slot(slot))
}

/// A server's URL, and the thumbprint of its signing key.
pub fn split_server(server: &str) -> (&str, Option<&str>) {
    let (url, thumbprint) = server.split_once('#').map_or((server, None), |(url, it)| (url, Some(it)));
    (url.trim_end_matches('/'), thumbprint)
}

/// The tokens for Proa's Tang servers. An operator may have added others with clevis.
pub fn tang_tokens(header: &Header) -> impl Iterator<Item = (u32, &Token)> {
    header.tokens(TANG).filter(|(_, token)| !token.name.is_empty())
}

/// A token with the machine key, which the server has just shown that it can recover.
pub fn bind_tang(server: &str, machine_key: &str) -> Result<Token> {
    let (url, thumbprint) = split_server(server);
    let config = json!({"url": url, "thp": thumbprint.unwrap_or_default()}).to_string();
    // -y would also skip the check of a thumbprint.
    let words = Vec::from_iter(
        ["clevis", "encrypt", "tang", &config].into_iter().chain(thumbprint.is_none().then_some("-y")),
    );
    let compact = run(&words, machine_key).about(match thumbprint {
        Some(_) => format!("cannot use the Tang server {url}, which may lack a key with this thumbprint"),
        None => format!("cannot use the Tang server {url}"),
    })?;
    let parts = JWE_PARTS.into_iter().zip(compact.trim().split('.'));
    let mut token = Token::new(TANG, MACHINE_SLOT, server);
    token
        .rest
        .insert("jwe".into(), Map::from_iter(parts.map(|(name, part)| (name.into(), part.into()))).into());
    if recover_from_tang(&token)? != machine_key {
        return Err(format!("the Tang server {url} recovers a wrong key"));
    }
    Ok(token)
}

/// The machine key in a token.
pub fn recover_from_tang(token: &Token) -> Result<String> {
    let jwe = token.rest.get("jwe").unwrap_or(&Value::Null);
    let compact = JWE_PARTS.map(|name| jwe[name].as_str().unwrap_or_default()).join(".");
    run(&["clevis", "decrypt"], &compact)
        .about(format!("the Tang server {} does not unlock it", split_server(&token.name).0))
}
