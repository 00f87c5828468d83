//! The contexts and identities in the operator's configuration directory.

use std::fs::DirBuilder;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use proa_machine_api::context::{Context, Contexts};
use proa_machine_api::{About, Result};
use proa_machine_client::{Cluster, now_unix_ms, say, wire::Temporary};
use proa_transport::tls::{CREDENTIAL, CREDENTIAL_PATH};
use serde::{Serialize, de::DeserializeOwned};

use crate::identity;

const FILE: &str = "contexts.json";

/// An environment variable that is set and not empty.
pub fn variable(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty())
}

fn directory() -> Result<PathBuf> {
    let default = || Some(format!("{}/.config/proa", variable("HOME")?));
    Ok(std::path::absolute(
        variable("PROA_CONFIG_DIR").or_else(default).ok_or("set HOME or PROA_CONFIG_DIR")?,
    )?)
}

pub(crate) fn read<T: DeserializeOwned + Default>(name: &str) -> Result<T> {
    let Some(path) = directory().ok().map(|it| it.join(name)).filter(|path| path.exists()) else {
        return Ok(T::default());
    };
    serde_json::from_str(&proa_base::text::decode_any(&std::fs::read(&path).about(path.display())?))
        .about(path.display())
}

/// Saves a file that only this user can read, and returns its path.
pub(crate) fn write(name: &str, content: &[u8]) -> Result<String> {
    let path = directory()?.join(name);
    DirBuilder::new().recursive(true).mode(0o700).create(directory()?).about(path.display())?;
    proa_base::file::replace_secret(&path, content).about(path.display())?;
    Ok(path.display().to_string())
}

pub(crate) fn write_json(name: &str, value: &impl Serialize) -> Result {
    write(name, &serde_json::to_vec_pretty(value)?).map(drop)
}

/// All contexts.
///
/// # Errors
/// Their file is invalid.
pub fn load() -> Result<Contexts> {
    read(FILE)
}

/// The context with this name, or else the one in `PROA_CONTEXT` or `PROA_CREDENTIAL`, or else the current one.
///
/// # Errors
/// It does not exist.
pub fn select(name: Option<&str>) -> Result<Option<(String, Context)>> {
    let name = name.map(str::to_owned).or_else(|| variable("PROA_CONTEXT"));
    if name.is_none() && std::env::var_os(CREDENTIAL).is_some() {
        // CI systems pass a secret that is not set as an empty text.
        variable(CREDENTIAL)
            .ok_or_else(|| format!("{CREDENTIAL} is empty; set that secret for this job's environment"))?;
        identity::read(CREDENTIAL_PATH.as_ref())
            .map_err(|it| it.hint("expected the whole line from proactl identity issue --ci"))?;
        let (endpoints, identity) =
            (identity::endpoints(CREDENTIAL_PATH.as_ref())?, Some(CREDENTIAL_PATH.to_owned()));
        endpoints.first().ok_or_else(|| {
            format!("{CREDENTIAL_PATH} names no endpoints; use the output of proactl identity issue --ci")
        })?;
        return Ok(Some((CREDENTIAL_PATH.to_owned(), Context { endpoints, identity, ..Context::default() })));
    }
    let mut all = load()?;
    let Some(name) = name.or(all.current) else { return Ok(None) };
    let context = all
        .contexts
        .remove(&name)
        .ok_or_else(|| format!("unknown context {name:?}; see proactl context list"))?;
    Ok(Some((name.clone(), Context { name: Some(name), ..context })))
}

/// Saves a context with a copy of this identity.
///
/// # Errors
/// The name is invalid, or a file cannot be written.
pub fn save(name: &str, mut context: Context, identity: Option<&str>) -> Result<Context> {
    let is_allowed = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    if !(1..=64).contains(&name.len()) || !name.chars().all(is_allowed) {
        return Err(format!(
            "invalid context name {name:?}: expected up to 64 letters, digits, dots, dashes and underscores"
        )
        .into());
    }
    let mut all = load()?;
    context.identity = identity.map(|pem| write(&format!("{name}.identity"), pem.as_bytes())).transpose()?;
    all.contexts.insert(name.to_owned(), context.clone());
    write_json(FILE, &all).map(|()| context)
}

/// Protects the identity of an existing context, which may be the only one, before `pem` replaces it.
///
/// # Errors
/// The cluster accepts the current identity, but not the new one.
pub async fn check_replacement(name: &str, context: &Context, pem: &str) -> Result {
    let current = context.identity.as_ref().and_then(|path| identity::read(path.as_ref()).ok());
    let Some(current) = current.filter(|it| it != pem) else { return Ok(()) };
    let path = write(&format!("{name}.identity.new"), pem.as_bytes())?;
    let _temporary = Temporary(path.clone().into());
    let Err(error) = Cluster::connect(Context { identity: Some(path), ..context.clone() }).await else {
        return Ok(());
    };
    if Cluster::connect(context.clone()).await.is_ok() {
        return Err(error)
            .about(format!("the cluster refuses the new identity, so the context {name} is unchanged"));
    }
    let kept = write(&format!("{name}.identity.before-{}", now_unix_ms()), current.as_bytes())?;
    say(format!("The new identity could not be checked. The previous one is kept in {kept}."));
    Ok(())
}

/// Makes a context the current one.
///
/// # Errors
/// It does not exist.
pub fn switch(name: &str) -> Result {
    select(Some(name))?;
    write_json(FILE, &Contexts { current: Some(name.to_owned()), ..load()? })
}

/// Removes a context, and returns the path of its identity. That may be the only copy, so it is kept.
///
/// # Errors
/// It does not exist.
pub fn remove(name: &str) -> Result<Option<String>> {
    select(Some(name))?;
    let mut all = load()?;
    all.current.take_if(|current| current == name);
    let identity = all.contexts.remove(name).and_then(|context| context.identity);
    write_json(FILE, &all).map(|()| identity)
}
