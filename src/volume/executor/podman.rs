//! podman's records of named volumes.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use proa_volume_model::source;
use serde_json::Value;

use crate::{Error, Result, child, files};

/// A cache of `podman volume inspect` in the volume's directory, which podman removes with the volume.
const OPTIONS_FILE: &str = "proa-options.json";

pub fn directory(name: &str) -> PathBuf {
    Path::new(proa_podman_executor::STORAGE).join("volumes").join(name)
}

pub fn volume(arguments: &[&str]) -> Result<Vec<u8>> {
    child::output(proa_podman_executor::podman().env_remove("NOTIFY_SOCKET").arg("volume").args(arguments))
}

/// Waits until container storage has been set up after a boot.
fn wait_for_storage() -> Result {
    child::output(Command::new("systemctl").args(["start", "--job-mode=fail", "docker.service"])).map(drop)
}

/// podman's other commands also match a prefix.
fn exists(name: &str) -> Result<bool> {
    Ok(volume(&["ls", "--quiet"])?.split(|byte| *byte == b'\n').any(|it| it == name.as_bytes()))
}

fn remember(name: &str, options: &[String]) {
    // Without the cache, podman is asked again.
    let _ = fs::write(directory(name).join(OPTIONS_FILE), Value::from(options).to_string());
}

/// The options with which a volume was created; `None` if it does not exist.
pub fn options(name: &str) -> Result<Option<Vec<String>>> {
    if !directory(name).is_dir() {
        return Ok(None);
    }
    let cached = files::load(&directory(name).join(OPTIONS_FILE))?;
    if cached.is_some() || source::is_generated(name) {
        return Ok(Some(cached.unwrap_or_default()));
    }
    wait_for_storage()?;
    let all: Vec<Value> = serde_json::from_slice(&volume(&["inspect", "--all"])?).unwrap_or_default();
    let record = all.iter().find(|it| it["Name"] == name).unwrap_or(&Value::Null);
    let pairs = |field: &str| {
        record[field].as_object().into_iter().flatten().filter_map(|(key, it)| Some((key, it.as_str()?)))
    };
    // podman adds derived options in upper case.
    let driver = pairs("Options")
        .filter(|(key, _)| **key == key.to_lowercase())
        .map(|(key, it)| format!("--opt={key}={it}"));
    let options: Vec<String> =
        driver.chain(pairs("Labels").map(|(key, it)| format!("--label={key}={it}"))).collect();
    // podman creates the directory before its record.
    if !record.is_null()
        || directory(name)
            .metadata()
            .and_then(|it| it.modified())
            .is_ok_and(|it| it.elapsed().is_ok_and(|it| it.as_secs() > 60))
    {
        remember(name, &options);
    }
    Ok(Some(options))
}

/// Creates a volume unless it exists.
pub fn create(name: &str, options: &[String]) -> Result {
    let (is_new, words) = (!directory(name).exists(), Vec::from_iter(options.iter().map(String::as_str)));
    volume(&[&["create", "--ignore"], &words[..], &["--", name]].concat())?;
    fs::create_dir_all(directory(name).join("_data")).map_err(Error::file("create", directory(name)))?;
    if is_new {
        remember(name, options);
    }
    files::sync(&directory(name))
}

/// Removes a volume with whatever is left in it, if it exists.
pub fn remove(name: &str) -> Result {
    if exists(name)? { volume(&["rm", "--", name]).map(drop) } else { Ok(()) }
}
