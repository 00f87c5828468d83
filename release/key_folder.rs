//! The folder with the keys of who publishes.
//!
//! | file                        | holds                                              |
//! |-----------------------------|----------------------------------------------------|
//! | `release.pk8`               | Ed25519 private key: signs the release metadata    |
//! | `keys.json`                 | the public halves that machines trust, as a key set |
//! | `payload-key.pem`           | RSA-2048 private key: signs payloads               |
//! | `update-payload-key.pub.pem` | its public half, as update_engine has it           |
//!
//! The second and the fourth go into the image. The others leave their folder never.
//!
//! [`renew`] adds, for machines that have an earlier set:
//!
//! | file              | holds                                                        |
//! |-------------------|--------------------------------------------------------------|
//! | `keys-first.json` | the set of the first images                                  |
//! | `keys-0002.json`  | the set of epoch 2, signed with keys of 1 and 2; and so on   |
//! | `release-0001.pk8` | the key that signed before                                  |

use crate::{
    error::{Error, file},
    keys::{RELEASE_KEY, generate_release_key, release_key},
    metadata::{first_key_set, read_key_set, rotate},
};
use proa_base::file::replace;
use proa_update_model::metadata::KeySet;
use std::{
    fs::{self, File},
    path::Path,
    process::Command,
};

/// The key set that new images trust.
pub const KEY_SET: &str = "keys.json";
/// The key set of the first images, once there is another.
pub const FIRST_KEY_SET: &str = "keys-first.json";
/// Private RSA key, PKCS#8 as PEM.
pub const PAYLOAD_KEY: &str = "payload-key.pem";
/// Public RSA key as PEM.
pub const PAYLOAD_PUBLIC_KEY: &str = "update-payload-key.pub.pem";

/// Makes a folder of new keys; the key set in it has the release key alone.
///
/// # Errors
/// When a key is there already, and when a file or `openssl` fails.
pub fn generate(dir: &Path) -> Result<(), Error> {
    fs::create_dir_all(dir).map_err(file("creating the directory", dir))?;
    let names = [RELEASE_KEY, KEY_SET, PAYLOAD_KEY, PAYLOAD_PUBLIC_KEY];
    if let Some(there) = names.iter().map(|name| dir.join(name)).find(|path| path.exists()) {
        return Err(Error::KeyExists(there));
    }
    // ring makes no RSA keys.
    let private = dir.join(PAYLOAD_KEY);
    openssl("genpkey", &["-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048", "-out"], &private, &[])?;
    let public = dir.join(PAYLOAD_PUBLIC_KEY);
    openssl("pkey", &["-pubout", "-in"], &private, &["-out".as_ref(), public.as_os_str()])?;
    let key = generate_release_key(&dir.join(RELEASE_KEY))?;
    // Written last: who finds the key set finds all of them.
    let path = dir.join(KEY_SET);
    fs::write(&path, first_key_set(&key)?).map_err(file("writing", path))
}

/// Puts a new release key in place of the one in `dir`, and signs it with that. Machines
/// follow by the next release that they install, and take nothing of the old key from then on.
///
/// # Errors
/// When the folder is not one of [`generate`], or more than one key has to sign.
pub fn renew(dir: &Path) -> Result<KeySet, Error> {
    let at = |name: &str| dir.join(name);
    let rename = |from: &Path, to: &str| fs::rename(from, at(to)).map_err(file("writing", at(to)));
    let (next_key, next_set) = (at("release.new.pk8"), at("keys.new.json"));
    if next_set.exists() && !next_key.exists() {
        // An attempt ended before its last step.
        rename(&next_set, KEY_SET)?;
        return read_key_set(&at(KEY_SET));
    }
    // What one left behind that ended earlier was never used.
    let _ = fs::remove_file(&next_set);
    let _ = fs::remove_file(&next_key);
    let trusted = read_key_set(&at(KEY_SET))?;
    let old = release_key(&at(RELEASE_KEY))?;
    let new = generate_release_key(&next_key)?;
    let (next, link) = rotate(&trusted, &[old], &[new], 1)?;
    // None of this can be made again: all of it is on the disk before the old key gives way.
    let write = |path: &Path, bytes: &[u8]| replace(path, bytes).map_err(file("writing", path));
    let first = at(FIRST_KEY_SET);
    if !first.exists() {
        write(&first, &trusted.render())?;
    }
    let kept = at(&format!("release-{:04}.pk8", trusted.epoch));
    fs::copy(at(RELEASE_KEY), &kept).map_err(file("writing", &kept))?;
    for key in [&kept, &next_key] {
        File::open(key).and_then(|key| key.sync_all()).map_err(file("writing", key))?;
    }
    write(&next_set, &next.render())?;
    write(&at(&format!("keys-{:04}.json", next.epoch)), link.as_bytes())?;
    rename(&next_key, RELEASE_KEY)?;
    rename(&next_set, KEY_SET)?;
    Ok(next)
}

fn openssl(
    command: &'static str,
    options: &[&str],
    path: &Path,
    more: &[&std::ffi::OsStr],
) -> Result<(), Error> {
    let run = Command::new("openssl").arg(command).args(options).arg(path).args(more).output();
    let run = run.map_err(|error| Error::OpenSsl { command, words: error.to_string() })?;
    if run.status.success() {
        return Ok(());
    }
    let said = String::from_utf8_lossy(&run.stderr);
    let words = said.lines().last().unwrap_or("it failed without an error message").to_owned();
    Err(Error::OpenSsl { command, words })
}
