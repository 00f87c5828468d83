//! Unattended unlocking by Tang servers, through clevis.

use std::process::Stdio;

use data_encoding::BASE64URL_NOPAD;
use serde_json::{Map, Value, json};

use super::header::{Header, MACHINE_SLOT, TANG, Token};
use super::tools::{command, run};
use super::{About, Result};

/// The parts of a JWE, in the order of its compact form. Source: RFC 7516, section 7.
const JWE_PARTS: [&str; 5] = ["protected", "encrypted_key", "iv", "ciphertext", "tag"];
const CURL: [&str; 4] = ["curl", "-sSfg", "--max-time", "20"];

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
    token_of(server, &compact, machine_key)
}

fn token_of(server: &str, compact: &str, machine_key: &str) -> Result<Token> {
    let parts = JWE_PARTS.into_iter().zip(compact.trim().split('.'));
    let mut token = Token::new(TANG, MACHINE_SLOT, server);
    token
        .rest
        .insert("jwe".into(), Map::from_iter(parts.map(|(name, part)| (name.into(), part.into()))).into());
    if recover_from_tang(&token)? != machine_key {
        return Err(format!("the Tang server {} recovers a wrong key", split_server(server).0));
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

/// A new token, if the server has rotated its keys and one that `token` trusts signs the new ones.
///
/// A rotation hides the old keys, and deletes them once all clients have followed. Source: tang(8), "Key rotation".
pub fn follow_rotation(token: &Token, machine_key: &str) -> Result<Option<Token>> {
    let url = split_server(&token.name).0;
    let header = decode(&token.rest.get("jwe").unwrap_or(&Value::Null)["protected"]);
    let trusted = keys(&header["clevis"]["tang"]["adv"]);
    let mut result = Err("its token has no signing key".to_owned());
    for key in
        trusted.iter().filter(|key| key["key_ops"].as_array().is_some_and(|it| it.contains(&json!("verify"))))
    {
        result = result.or_else(|_| signed_advertisement(url, &key.to_string()));
    }
    let signed = result.about(format!("cannot verify the keys of the Tang server {url}"))?;
    if keys(&decode(&signed["payload"])).iter().all(|key| trusted.contains(key)) {
        return Ok(None);
    }
    let config = json!({"url": url, "adv": signed}).to_string();
    let compact = run(&["clevis", "encrypt", "tang", &config], machine_key)
        .about(format!("cannot use the new keys of the Tang server {url}"))?;
    token_of(&token.name, &compact, machine_key).map(Some)
}

fn signed_advertisement(url: &str, key: &str) -> Result<Value> {
    let thumbprint = run(&["jose", "jwk", "thp", "-a", "S256", "-i-"], key)?;
    let address = format!("{url}/adv/{}", thumbprint.trim());
    let signed: Value =
        serde_json::from_str(&run(&[&CURL[..], &[&address]].concat(), "")?).about(&address)?;
    // Anything but an object would be taken for a file's name.
    let is_signed =
        signed.is_object() && run(&["jose", "jws", "ver", "-k-", "-i", &signed.to_string()], key).is_ok();
    is_signed.then_some(signed).ok_or("no trusted key has signed them".into())
}

/// The JSON in a field of a JWE or JWS; null if it is invalid.
fn decode(field: &Value) -> Value {
    let bytes = BASE64URL_NOPAD.decode(field.as_str().unwrap_or_default().as_bytes());
    serde_json::from_slice(&bytes.unwrap_or_default()).unwrap_or_default()
}

fn keys(set: &Value) -> Vec<Value> {
    set["keys"].as_array().cloned().unwrap_or_default()
}

/// Whether the header has Tang servers and none of them responds, although curl works.
pub fn is_unreachable(header: &Header) -> bool {
    /// No such host, no connection, an HTTP error, a timeout, a failed handshake, no response, and a reset.
    const NO_SERVICE: [i32; 7] = [6, 7, 22, 28, 35, 52, 56];
    let is_down = |(_, token): (u32, &Token)| {
        let address = format!("{}/adv", split_server(&token.name).0);
        let status = command(&CURL).arg(address).stdout(Stdio::null()).stderr(Stdio::null()).status();
        status.ok().and_then(|it| it.code()).is_some_and(|code| NO_SERVICE.contains(&code))
    };
    tang_tokens(header).next().is_some() && tang_tokens(header).all(is_down)
}
