//! The operator's identity and key files.

use std::fs::File;
use std::io::{Read, Write};
use std::path::{Path, PathBuf};

use proa_base::{file::replace_secret, random::random, text::decode_any};
use proa_key::{Authority, ClusterKey, Keys, Person, Role};
use proa_machine_api::{About, Error, Result, age, context::EXPIRY_WARNING_S, context::parse_endpoint};
use proa_machine_client::now_unix_ms;
use proa_transport::tls::x509::Certificate;
use proa_transport::tls::{
    CREDENTIAL_PATH, ClientTls, ENDPOINTS, Pass, TlsError, certificates, common_name, read_identity,
    read_keys,
};

use crate::contexts::variable;

/// The same as the default of `proa-key issue`.
const VALIDITY_S: u64 = 365 * 86_400;

/// The expiry of the first certificate in a file, in Unix time.
pub fn expiry(path: &Path) -> Option<u64> {
    Certificate::of(certificates(path).ok()?.first()?)?.not_after_s.try_into().ok()
}

/// Prints a warning if an identity expires soon. An expired one is an error when it is used.
pub fn warn_of_expiry(program: &str, path: &Path) {
    if let Some(left_s @ 1..EXPIRY_WARNING_S) =
        expiry(path).map(|expiry| expiry.saturating_sub(now_unix_ms() / 1000))
    {
        let remedy = if path == CREDENTIAL_PATH {
            "ask an operator for a new one"
        } else {
            "run `proactl identity renew`"
        };
        eprintln!("{program}: warning: the identity {} expires in {}; {remedy}", path.display(), age(left_s));
    }
}

/// The text of an identity file.
///
/// # Errors
/// It is not a valid identity.
pub fn read(path: &Path) -> Result<String> {
    let text = decode_any(&read_identity(path)?);
    let has_only_key = text.contains("PRIVATE KEY") && !blocks(&text).any(|it| is_certificate(&it));
    ClientTls::new(Pass::Person(path.to_owned()).into()).map_err(|error| match error {
        TlsError::Pair { .. } => {
            format!("the certificate in {} was issued for another request", path.display()).into()
        }
        _ if has_only_key => Error::from(error).hint("append the operator's reply to it"),
        _ => Error::from(error),
    })?;
    Ok(text.trim_end().to_owned() + "\n")
}

/// The endpoints that an identity file names.
///
/// # Errors
/// It cannot be read, or one of them is invalid.
pub fn endpoints(path: &Path) -> Result<Vec<String>> {
    let text = decode_any(&read_identity(path)?);
    let list =
        text.lines().filter_map(|it| it.trim_start_matches('\u{feff}').strip_prefix(ENDPOINTS)).next_back();
    Ok(list
        .into_iter()
        .flat_map(|it| it.split(','))
        .map(parse_endpoint)
        .collect::<std::result::Result<_, _>>()?)
}

/// The first line of an identity file.
pub(crate) fn endpoints_line(endpoints: &[String]) -> String {
    format!("{ENDPOINTS}{}\n", endpoints.join(","))
}

/// The name in an identity file.
pub(crate) fn name(path: &Path) -> Option<String> {
    common_name(certificates(path).ok()?.first()?)
}

/// A new operator's identity for the current Unix user.
///
/// # Errors
/// There is no randomness.
pub fn issue(key: &ClusterKey) -> Result<String> {
    let name =
        variable("USER").filter(|name| proa_key::check_name(name).is_ok()).unwrap_or("operator".into());
    issue_to(key, name, now_unix_ms() / 1000 + VALIDITY_S)
}

fn issue_to(key: &ClusterKey, name: String, until_unix_s: u64) -> Result<String> {
    let person = Person {
        name,
        role: Role::Operator,
        made_unix_s: now_unix_ms() / 1000,
        until_unix_s,
        random: random()?,
    };
    Ok(Authority::new(key).person(&person).pem)
}

/// The file that keeps an identity from before a rotation.
pub(crate) fn previous(path: &Path) -> PathBuf {
    format!("{}.previous", path.display()).into()
}

/// Whether another key than this one has signed an identity.
pub(crate) fn is_older(path: &Path, key: &ClusterKey) -> bool {
    certificates(path)
        .is_ok_and(|chain| chain.get(1).is_some_and(|it| **it != Authority::new(key).certificate()))
}

/// Replaces an identity with one from the new key that trusts machines with either key.
pub(crate) fn switch(path: &Path, key: &ClusterKey) -> Result {
    let (authority, chain, old) = (Authority::new(key), certificates(path)?, read(path)?);
    if chain.get(1).is_some_and(|issuer| **issuer == authority.certificate()) {
        return Ok(());
    }
    let (name, until) = common_name(&chain[0]).zip(expiry(path)).ok_or("the identity has no name")?;
    let trusted = blocks(&old).filter(|block| is_certificate(block)).skip(1).collect::<String>();
    write(&previous(path), &(old.clone() + &authority.pem()))?;
    write(path, &(issue_to(key, name, until)? + &trusted))
}

/// Removes the old CAs that [`switch`] has appended.
pub(crate) fn finish(path: &Path) -> Result {
    let text = read(path)?;
    let (certificates, keys): (Vec<_>, Vec<_>) = blocks(&text).partition(|block| is_certificate(block));
    write(path, &certificates.into_iter().take(2).chain(keys).collect::<String>())
}

fn blocks(pem: &str) -> impl Iterator<Item = String> {
    pem.split("-----BEGIN ").skip(1).map(|rest| format!("-----BEGIN {rest}"))
}

fn is_certificate(block: &str) -> bool {
    block.starts_with("-----BEGIN CERTIFICATE")
}

pub(crate) fn write(path: &Path, text: &str) -> Result {
    replace_secret(&std::path::absolute(path)?, text.as_bytes())
        .about(format!("cannot write {}", path.display()))
}

/// A cluster key and its file, which is created only after the operator's consent.
pub(crate) struct KeyFile<'a> {
    pub key: ClusterKey,
    pub path: &'a Path,
}

impl<'a> KeyFile<'a> {
    pub fn open(path: &'a Path) -> Result<Self> {
        let key = if path.try_exists()? { read_keys(path)?.own } else { ClusterKey::from_random(random()?) };
        Ok(Self { key, path })
    }

    pub fn plan(&self) -> String {
        match self.path.exists() {
            true => format!("Use the key {} in {}.", self.key.cluster(), self.path.display()),
            false => format!("Generate a cluster key and save it as {}.", self.path.display()),
        }
    }

    pub fn save(&self) -> Result {
        if self.path.exists() {
            return Ok(());
        }
        if std::path::absolute(self.path)?.ancestors().any(|it| it.join(".git").exists()) {
            ignore_in_git(self.path)?;
        }
        write(self.path, &Keys::new(self.key.clone()).render())
    }
}

/// Adds a file to the `.gitignore` of its directory, unless that has it.
pub(crate) fn ignore_in_git(path: &Path) -> Result {
    let (list, name) =
        (path.with_file_name(".gitignore"), path.file_name().unwrap_or_default().to_string_lossy());
    let line = name.chars().fold("/".to_owned(), |mut line, letter| {
        line.extend("\\*?[ ".contains(letter).then_some('\\').into_iter().chain([letter]));
        line
    });
    let append = || {
        let mut file = File::options().read(true).append(true).create(true).open(&list)?;
        let mut old = Vec::new();
        file.read_to_end(&mut old)?;
        let separator = if old.is_empty() || old.ends_with(b"\n") { "" } else { "\n" };
        match decode_any(&old).lines().any(|it| it == line) {
            true => Ok(()),
            false => writeln!(file, "{separator}{line}"),
        }
    };
    append().about(format!("cannot write {}", list.display()))
}
