//! `fleetctl cp`, with the rules of `docker cp`.

use std::fs::{self, File};
use std::io::{self, Seek};
use std::path::{Path, PathBuf};

use argh::{ArgsInfo, FromArgs};
use proa_fleet_model::exec::Session;

use super::{Error, Remote, Selection, message, project};
use crate::fleetctl::transfer;

/// Copy a file or a directory between a replica's container and this computer.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "cp")]
pub struct Cp {
    /// position of the replica in fleetctl ps, from 1 (default: copy from one, and to all)
    #[argh(option)]
    index: Option<usize>,
    /// a local path, or SERVICE:PATH; DIRECTORY/. copies the directory's content
    #[argh(positional)]
    source: String,
    /// SERVICE:PATH, or a local path
    #[argh(positional)]
    target: String,
}

/// The service and the path in its container. A local path with a colon starts with `/` or `.`.
fn split(argument: &str) -> Option<(&str, &str)> {
    argument
        .split_once(':')
        .filter(|(name, path)| !name.starts_with('.') && !name.contains('/') && !path.is_empty())
}

pub async fn run(remote: &Remote, selection: &Selection, args: &Cp) -> Result<u8, Error> {
    match (split(&args.source), split(&args.target)) {
        (Some((name, path)), None) => {
            let unit = project::running_unit(remote, selection, name, args.index).await?;
            download(remote, &unit, path, &args.target).await?;
        }
        (None, Some((name, path))) => {
            let (archive, source) = pack(&args.source)
                .map_err(|error| message(format!("cannot read {}: {error}", args.source)))?;
            let mut units =
                project::running_units(remote, &project::expand_service(remote, selection, name).await?)
                    .await
                    .unwrap_or_default();
            if units.is_empty() || args.index.is_some() {
                units = vec![project::running_unit(remote, selection, name, args.index).await?];
            }
            for unit in units {
                let input = (&archive)
                    .rewind()
                    .and_then(|()| archive.try_clone())
                    .map(tokio::fs::File::from_std)
                    .map_err(message)?;
                let session = Session::Upload { source: source.clone(), target: path.to_owned() };
                transfer::run(remote, &unit, session, input, tokio::io::sink()).await?;
            }
        }
        _ => return Err(message("expected SERVICE:PATH as exactly one of the two arguments")),
    }
    Ok(0)
}

fn is_content(path: &str) -> bool {
    path == "." || path.ends_with("/.")
}

/// A tar archive of a path, and the name that selects it there.
fn pack(source: &str) -> io::Result<(File, String)> {
    let (mut archive, path) = (tar::Builder::new(tempfile::tempfile()?), Path::new(source));
    let name = path.file_name().map_or("content".into(), |it| it.to_string_lossy());
    archive.follow_symlinks(false);
    archive.sparse(false);
    match path.symlink_metadata()?.is_dir() {
        true => archive.append_dir_all(&*name, path)?,
        false => archive.append_path_with_name(path, &*name)?,
    }
    let suffix = if is_content(source) || path.file_name().is_none() { "/." } else { "" };
    Ok((archive.into_inner()?, format!("{name}{suffix}")))
}

/// Nothing appears at the target until the whole archive has arrived.
async fn download(remote: &Remote, unit: &str, path: &str, target: &str) -> Result<(), Error> {
    let failed = |error: io::Error| message(format!("cannot write {target}: {error}"));
    let absolute = std::path::absolute(target).map_err(failed)?;
    // The target itself is followed, as cp does. A pipe or a device, such as /dev/stdout, is written to.
    let is_stream = absolute.metadata().is_ok_and(|it| !it.is_file() && !it.is_dir());
    let absolute = if is_stream { absolute } else { absolute.canonicalize().unwrap_or(absolute) };
    let parent = match absolute.parent() {
        _ if is_stream => &std::env::temp_dir(),
        Some(parent) if !absolute.is_dir() => parent,
        Some(_) | None => &absolute,
    };
    let staging = tempfile::Builder::new().prefix(".fleetctl-cp-").tempdir_in(parent).map_err(failed)?;
    let (file, unpacked) = (staging.path().join("archive"), staging.path().join("files"));
    let output = tokio::fs::File::create(&file).await.map_err(failed)?;
    transfer::run(remote, unit, Session::Download(path.to_owned()), tokio::io::empty(), output).await?;
    let install = || {
        // This refuses entries and links that would leave the directory.
        tar::Archive::new(File::open(&file)?).unpack(&unpacked)?;
        let entries: Vec<PathBuf> =
            fs::read_dir(&unpacked)?.map(|it| Ok(it?.path())).collect::<io::Result<_>>()?;
        match &entries[..] {
            [only] if is_stream && only.symlink_metadata()?.is_file() => {
                io::copy(&mut File::open(only)?, &mut File::options().write(true).open(&absolute)?).map(drop)
            }
            _ if is_stream => {
                Err(io::Error::other("only a regular file can be copied to a pipe or a device"))
            }
            [only] if !is_content(path) && absolute.is_dir() => {
                merge(only, &absolute.join(only.file_name().unwrap_or_default()))
            }
            [only] if !is_content(path) && target.ends_with('/') && !only.is_dir() => {
                Err(io::ErrorKind::NotADirectory.into())
            }
            [only] if !is_content(path) => merge(only, &absolute),
            _ => merge(&unpacked, &absolute),
        }
    };
    install().map_err(failed)
}

/// Moves a file into place, or a directory's content into an existing one. Links are replaced and never followed.
fn merge(from: &Path, to: &Path) -> io::Result<()> {
    if ![from, to].iter().all(|it| it.symlink_metadata().is_ok_and(|it| it.is_dir())) {
        return fs::rename(from, to);
    }
    fs::read_dir(from)?.try_for_each(|entry| entry.and_then(|it| merge(&it.path(), &to.join(it.file_name()))))
}
