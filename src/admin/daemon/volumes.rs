//! Volumes and data directories as tar streams with one top-level entry.

use std::io;
use std::path::{Path, PathBuf};
use std::process::Stdio;

use futures_util::{StreamExt, stream};
use hyper::body::Incoming;
use proa_admin_client::wire::{self, Body};
use proa_admin_client::{About, Error, Result, now_unix_ms};
use proa_fleet_model::runtime::volume::is_removable;
use proa_fleet_model::service::{container::STACKS_DIRECTORY, name::Name};
use serde_json::Value;
use tokio::{fs, io::AsyncWriteExt};

use crate::system::{command, output};

const TAR: [&str; 6] = ["tar", "--numeric-owner", "--xattrs", "--xattrs-include=*", "--acls", "--file=-"];
const SYSTEM_DIRECTORIES: [&str; 6] = ["/boot", "/dev", "/proc", "/run", "/sys", "/usr"];

/// The parent directory and the name of a volume's data.
async fn locate(source: &str) -> Result<(PathBuf, String)> {
    let mut path = PathBuf::from(source);
    if path.is_relative() {
        let volumes: Value =
            serde_json::from_str(&output(&["podman", "volume", "inspect", "--", source]).await?)?;
        let text = |pointer| volumes.pointer(pointer).and_then(Value::as_str).unwrap_or_default();
        path = match text("/0/Options/device") {
            // podman also matches a prefix.
            _ if text("/0/Name") != source => {
                return Err(Error::new(404, format!("no volume is named {source}")));
            }
            "" => text("/0/Mountpoint").into(),
            directory if text("/0/Options/o").contains("bind") => directory.into(),
            device => {
                return Err(format!("volume {source} is a mount of {device}; back that up directly").into());
            }
        };
    }
    let path = fs::canonicalize(&path).await.unwrap_or(path);
    let is_system = SYSTEM_DIRECTORIES.iter().any(|it| path.starts_with(it))
        || ["/etc", STACKS_DIRECTORY].iter().any(|it| Path::new(it).starts_with(&path));
    let parts = path.parent().zip(path.file_name()).filter(|_| !is_system);
    let (parent, name) =
        parts.ok_or_else(|| Error::new(400, format!("{source} is a system directory, not a volume")))?;
    Ok((parent.to_owned(), name.to_string_lossy().into_owned()))
}

pub async fn export(source: &str) -> Result<Body> {
    let (parent, name) = locate(source).await?;
    fs::symlink_metadata(parent.join(&name)).await.about(source)?;
    let mut tar = command(&TAR);
    let mut tar = tar
        .args(["--create", "--sparse", "--no-unquote", "--", &name])
        .current_dir(parent)
        .stderr(Stdio::inherit())
        .spawn()?;
    let content = wire::chunks(tar.stdout.take().expect("the output is piped"));
    let end = stream::once(async move {
        // 1 means that a file changed while it was read, which only a live export allows.
        let is_complete = matches!(tar.wait().await?.code(), Some(0 | 1));
        if is_complete { Ok(Vec::new()) } else { Err(io::Error::other("tar failed")) }
    });
    Ok(wire::streamed(content.chain(end)))
}

/// Replaces a volume's data once the whole stream is on disk. Returns the path that keeps the previous data.
pub async fn import(source: &str, body: Incoming) -> Result<Option<PathBuf>> {
    static IMPORTING: tokio::sync::Mutex<()> = tokio::sync::Mutex::const_new(());
    let _importing = IMPORTING.lock().await;
    if !source.starts_with('/') {
        output(&["podman", "volume", "create", "--ignore", "--", source.parse::<Name>()?.as_str()]).await?;
    }
    let (parent, name) = locate(source).await?;
    let staging = parent.join(format!(".{name}.import"));
    let _ = fs::remove_dir_all(&staging).await;
    fs::DirBuilder::new().recursive(true).mode(0o700).create(STACKS_DIRECTORY).await?;
    fs::create_dir_all(&parent).await.about(parent.display())?;
    fs::DirBuilder::new().mode(0o700).create(&staging).await.about(staging.display())?;
    let result = async { replace(&unpack(body, &staging).await?, &parent, &name).await }.await;
    let _ = fs::remove_dir_all(&staging).await;
    result.about(format!("cannot import {source}"))
}

/// Renames the original of a volume that has moved, and returns its path. Its marker stays, so a service that
/// is pinned here again by an old snapshot refuses to start instead of using stale data.
pub async fn archive(source: &str) -> Result<PathBuf> {
    let (parent, name) = locate(source).await?;
    let (path, is_named) = (parent.join(&name), !source.starts_with('/') && name == "_data");
    // Other stacks and units may use a directory of the host.
    if !is_named && !is_removable(source) {
        return Ok(path);
    }
    let archive = PathBuf::from(format!(
        "{}.before-{}",
        if is_named { &parent } else { &path }.display(),
        now_unix_ms()
    ));
    fs::rename(&path, &archive).await.about(source)?;
    if is_named && let Err(error) = output(&["podman", "volume", "rm", "--", source]).await {
        fs::rename(&archive, &path).await.about(source)?;
        return Err(error);
    }
    Ok(archive)
}

async fn unpack(mut body: Incoming, directory: &Path) -> Result<PathBuf> {
    let mut tar = command(&TAR)
        .args(["--extract", "--warning=none"])
        .current_dir(directory)
        .stdin(Stdio::piped())
        .spawn()?;
    let mut stdin = tar.stdin.take().expect("the input is piped");
    let copy = async move {
        while let Some(bytes) = wire::chunk(&mut body).await? {
            // If tar has exited, its own message is the better one.
            let _ = stdin.write_all(&bytes).await;
        }
        Result::Ok(())
    };
    let (copied, exited) = tokio::join!(copy, tar.wait_with_output());
    let exited = copied.and(Ok(exited?))?;
    if !exited.status.success() {
        return Err(String::from_utf8_lossy(&exited.stderr).lines().next().unwrap_or("tar failed").into());
    }
    output(&["sync"]).await?;
    match &std::fs::read_dir(directory)?.collect::<io::Result<Vec<_>>>()?[..] {
        [only] => Ok(only.path()),
        _ => Err(Error::new(400, "expected an archive with one top-level entry")),
    }
}

async fn replace(new: &Path, parent: &Path, name: &str) -> Result<Option<PathBuf>> {
    let path = parent.join(name);
    // This fails unless it is an empty directory.
    let _ = fs::remove_dir(&path).await;
    let previous =
        fs::try_exists(&path).await?.then(|| parent.join(format!("{name}.before-{}", now_unix_ms())));
    if let Some(previous) = &previous {
        fs::rename(&path, previous).await.about("the data cannot be moved aside")?;
    }
    fs::rename(new, &path).await?;
    fs::File::open(parent).await?.sync_all().await?;
    Ok(previous)
}
