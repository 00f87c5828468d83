//! `release add`: what the metadata says is held against the files before
//! anything is sent.

use std::{collections::BTreeMap, fs, path::Path};

use http::Method;
use proa_update_model::{
    metadata::{ENVELOPE_BYTES_MAX, Envelope, Release},
    omaha::PROA_APP,
};
use proa_update_server::{Digests, NewPackage, NewRelease, client, digests_of_file};

use super::{Error, Remote, args, name, words};

const ADD: &str = "release add FILE... --metadata FILE [--codebase URL] | --app ID release add FILE --version VERSION \
                   [--codebase URL]";

pub async fn add(remote: &Remote, args: &args::Release, files: &[&str]) -> Result<String, Error> {
    let files = by_name(files);
    let (envelope, version, packages) = match (&args.metadata, &args.version) {
        (Some(path), None) => {
            let (envelope, release) = read(path)?;
            let packages = verified_packages(&release, &files, args.codebase.as_deref())?;
            (envelope, release.version.to_string(), packages)
        }
        (None, Some(version)) if remote.app != PROA_APP => {
            files.keys().try_for_each(|file| name(file).map(drop))?;
            (String::new(), version.clone(), packages(&files, args.codebase.as_deref())?)
        }
        _ => return Err(Error::Usage(ADD.to_owned())),
    };
    if args.codebase.is_none() {
        for (name, package) in &packages {
            let query = format!("sha256={}&size={}", package.sha256, package.size_bytes);
            let target = format!("/api/v1/packages/{}?{query}", name.replace('+', "%2B"));
            client::upload(&remote.endpoint, &target, files[name]).await?;
        }
    }
    let count = packages.len();
    let new = NewRelease { envelope, version, packages };
    let body = serde_json::to_value(&new).expect("a release becomes JSON");
    let done = remote.call(Method::POST, "releases", Some(&body)).await?;
    let again = if done["is_new"] == false { " again" } else { "" };
    Ok(format!("added release {}{again} with {count} payloads\n", new.version))
}

/// Checks that `files` are exactly the payloads of `release`, by name, size and checksum.
pub fn verify_payloads(release: &Release, files: &[String]) -> Result<(), Error> {
    verified_packages(release, &by_name(&words(files)), None).map(drop)
}

fn verified_packages(
    release: &Release,
    files: &BTreeMap<String, &Path>,
    codebase: Option<&str>,
) -> Result<BTreeMap<String, NewPackage>, Error> {
    check_names(release, files)?;
    let packages = packages(files, codebase)?;
    check_digests(release, files, &packages)?;
    Ok(packages)
}

/// The files by the names that their payloads have.
fn by_name<'a>(files: &[&'a str]) -> BTreeMap<String, &'a Path> {
    let name = |file: &'a str| Path::new(file).file_name().and_then(|name| name.to_str()).unwrap_or(file);
    files.iter().map(|file| (name(file).to_owned(), Path::new(*file))).collect()
}

/// What there is to say of each file.
fn packages(
    files: &BTreeMap<String, &Path>,
    codebase: Option<&str>,
) -> Result<BTreeMap<String, NewPackage>, Error> {
    let package = |(name, path): (&String, &&Path)| {
        let failed = |source| Error::File { path: path.to_path_buf(), source };
        let Digests { size_bytes, sha256, sha1 } = digests_of_file(path).map_err(failed)?;
        let codebase = codebase.unwrap_or_default().to_owned();
        Ok((name.clone(), NewPackage { size_bytes, sha256, sha1, codebase }))
    };
    files.iter().map(package).collect()
}

pub fn read(path: &Path) -> Result<(String, Release), Error> {
    let bad = |text: String| Error::Metadata { path: path.to_owned(), text };
    let failed = |source| Error::File { path: path.to_owned(), source };
    if fs::metadata(path).map_err(failed)?.len() > ENVELOPE_BYTES_MAX as u64 {
        return Err(bad(format!("larger than {ENVELOPE_BYTES_MAX} bytes")));
    }
    let text = fs::read_to_string(path).map_err(failed)?;
    let envelope = Envelope::parse(text.as_bytes()).map_err(|error| bad(error.to_string()))?;
    let release = Release::parse(&envelope.signed).map_err(|error| bad(error.to_string()))?;
    Ok((text, release))
}

/// Whether the files are the payloads of the release, by their names.
fn check_names(release: &Release, files: &BTreeMap<String, &Path>) -> Result<(), Error> {
    if let Some(stranger) = files.keys().find(|name| release.payload(name).is_none()) {
        return Err(Error::Stranger(stranger.clone()));
    }
    match release.payloads.iter().find(|payload| !files.contains_key(&payload.name)) {
        Some(missing) => Err(Error::NoFile(missing.name.clone())),
        None => Ok(()),
    }
}

/// Whether they are that by their content, too.
fn check_digests(
    release: &Release,
    files: &BTreeMap<String, &Path>,
    packages: &BTreeMap<String, NewPackage>,
) -> Result<(), Error> {
    for payload in &release.payloads {
        let package = &packages[&payload.name];
        let want = format!("{} bytes with SHA-256 {}", payload.size_bytes, payload.sha256);
        let have = format!("{} bytes with SHA-256 {}", package.size_bytes, package.sha256);
        if have != want {
            return Err(Error::OtherFile { path: files[&payload.name].to_owned(), have, want });
        }
    }
    Ok(())
}
