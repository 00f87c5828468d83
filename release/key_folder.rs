//! The folder with the keys of who publishes.
//!
//! | file                        | holds                                              |
//! |-----------------------------|----------------------------------------------------|
//! | `release.pk8`               | Ed25519 private key: signs the release metadata    |
//! | `root.pk8`                  | Ed25519 private key: signs the next key set        |
//! | `keys.json`                 | the public halves that machines trust, as a key set |
//! | `payload-key.pem`           | RSA-2048 private key: signs payloads               |
//! | `update-payload-key.pub.pem` | its public half, as update_engine has it           |
//!
//! The public files go into the image. The root key belongs offline, because only [`renew`] needs it. A folder
//! of Proa 0.2 has none until [`renew`] adds one.
//!
//! [`renew`] adds, for machines that have an earlier set:
//!
//! | file              | holds                                                        |
//! |-------------------|--------------------------------------------------------------|
//! | `keys-first.json` | the set of the first images                                  |
//! | `keys-0002.json`  | the set of epoch 2, signed with keys of 1 and 2; and so on   |
//! | `release-0001.pk8` | the key that signed before                                  |

use crate::{
    error::{Error, content, file},
    keys::{PayloadKey, RELEASE_KEY, generate_release_key, release_key},
    metadata::{read_key_set, release_key as public_key, sign_key_set},
};
use proa_base::file::replace;
use proa_update_model::metadata::KeySet;
use ring::signature::Ed25519KeyPair;
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Command,
};

/// The private root key, until its owner moves it away.
pub const ROOT_KEY: &str = "root.pk8";
/// The key set that new images trust.
pub const KEY_SET: &str = "keys.json";
/// The key set of the first images, once there is another.
pub const FIRST_KEY_SET: &str = "keys-first.json";
/// Private RSA key, PKCS#8 as PEM.
pub const PAYLOAD_KEY: &str = "payload-key.pem";
/// Public RSA key as PEM.
pub const PAYLOAD_PUBLIC_KEY: &str = "update-payload-key.pub.pem";

/// The files that [`renew`] prepares, and their final names, in the order of their replacement.
const NEXT: [(&str, &str); 4] = [
    ("release.new.pk8", RELEASE_KEY),
    ("payload-key.new.pem", PAYLOAD_KEY),
    ("update-payload-key.new.pub.pem", PAYLOAD_PUBLIC_KEY),
    ("keys.new.json", KEY_SET),
];

/// Makes a folder of new keys.
///
/// # Errors
/// When a key is there already, and when a file or `openssl` fails.
pub fn generate(dir: &Path) -> Result<KeySet, Error> {
    fs::create_dir_all(dir).map_err(file("creating the directory", dir))?;
    let names = [RELEASE_KEY, ROOT_KEY, KEY_SET, PAYLOAD_KEY, PAYLOAD_PUBLIC_KEY];
    if let Some(there) = names.iter().map(|name| dir.join(name)).find(|path| path.exists()) {
        return Err(Error::KeyExists(there));
    }
    generate_payload_key(&dir.join(PAYLOAD_KEY), &dir.join(PAYLOAD_PUBLIC_KEY))?;
    let set = KeySet {
        epoch: 1,
        threshold: 1,
        keys: vec![public_key(&generate_release_key(&dir.join(RELEASE_KEY))?)?],
        root_keys: vec![public_key(&generate_release_key(&dir.join(ROOT_KEY))?)?],
        payload_key: Some(read_public_payload_key(&dir.join(PAYLOAD_PUBLIC_KEY))?),
    };
    // Written last: who finds the key set finds all of them.
    let path = dir.join(KEY_SET);
    fs::write(&path, set.render()).map_err(file("writing", path))?;
    Ok(set)
}

/// The options of [`renew`].
#[derive(Default)]
pub struct Renewal {
    /// The current root key, if it is not in the folder.
    pub root_key: Option<PathBuf>,
    /// The next root key, which is generated if the file does not exist.
    pub new_root_key: Option<PathBuf>,
    /// Whether the payload key is replaced too. Proa 0.2 then refuses the payloads.
    pub replaces_payload_key: bool,
}

/// Puts a new release key in place of the one in `dir`. Machines follow by the next release that they install,
/// and take nothing of the old key from then on. With a root key, the old release key may be missing.
///
/// # Errors
/// When the folder is not one of [`generate`], or a key that has to sign is missing.
pub fn renew(dir: &Path, renewal: &Renewal) -> Result<KeySet, Error> {
    let at = |name: &str| dir.join(name);
    let [next_key, next_rsa, next_public_rsa, next_set] = NEXT.map(|(name, _)| at(name));
    if next_set.exists() && !next_key.exists() {
        // An attempt ended before its last step.
        return finish_renewal(dir);
    }
    // What one left behind that ended earlier was never used.
    for (name, _) in NEXT.iter().rev() {
        let _ = fs::remove_file(at(name));
    }
    let trusted = read_key_set(&at(KEY_SET))?;
    let mut signers = authorized_keys(dir, &trusted, renewal)?;
    let mut next = KeySet { epoch: trusted.epoch + 1, threshold: 1, ..trusted.clone() };
    if let Some(path) = &renewal.new_root_key {
        let root = if path.exists() { release_key(path)? } else { generate_release_key(path)? };
        sync(path)?;
        next.root_keys = vec![public_key(&root)?];
        next.payload_key = Some(read_public_payload_key(&at(PAYLOAD_PUBLIC_KEY))?);
        signers.push(root);
    }
    if renewal.replaces_payload_key {
        generate_payload_key(&next_rsa, &next_public_rsa)?;
        next.payload_key = Some(read_public_payload_key(&next_public_rsa)?);
    }
    let key = generate_release_key(&next_key)?;
    next.keys = vec![public_key(&key)?];
    let link = sign_key_set(&trusted, &next, signers.iter().chain([&key]))?;
    // None of this can be made again: all of it is on the disk before the old key gives way.
    let write = |path: &Path, bytes: &[u8]| replace(path, bytes).map_err(file("writing", path));
    let first = at(FIRST_KEY_SET);
    if !first.exists() {
        write(&first, &trusted.render())?;
    }
    let epoch = trusted.epoch;
    keep_copy(&at(RELEASE_KEY), &at(&format!("release-{epoch:04}.pk8")))?;
    if renewal.replaces_payload_key {
        keep_copy(&at(PAYLOAD_KEY), &at(&format!("payload-key-{epoch:04}.pem")))?;
    }
    sync(&next_key)?;
    write(&next_set, &next.render())?;
    write(&at(&format!("keys-{:04}.json", next.epoch)), link.as_bytes())?;
    finish_renewal(dir)
}

/// The existing keys that sign the successor of `trusted`.
fn authorized_keys(dir: &Path, trusted: &KeySet, renewal: &Renewal) -> Result<Vec<Ed25519KeyPair>, Error> {
    let (old, root) = (dir.join(RELEASE_KEY), renewal.root_key.clone().unwrap_or_else(|| dir.join(ROOT_KEY)));
    if !renewal.replaces_payload_key {
        let path = dir.join(PAYLOAD_KEY);
        if !path.exists() {
            return Err(content(path, "the payload key is missing; if it is lost, pass --new-payload-key"));
        }
        PayloadKey::read(&path)?;
    }
    if trusted.root_keys.is_empty() {
        if renewal.root_key.is_some() || (renewal.replaces_payload_key && renewal.new_root_key.is_none()) {
            return Err(content(dir, "these keys have no root key yet; create one with --new-root-key FILE"));
        }
        return Ok(vec![release_key(&old)?]);
    }
    if !root.exists() {
        return Err(content(root, "the root key is missing; pass its file with --root-key"));
    }
    let mut keys = vec![release_key(&root)?];
    if !trusted.root_keys.contains(&public_key(&keys[0])?) {
        return Err(content(root, format!("not the root key of {}", dir.join(KEY_SET).display())));
    }
    // Proa 0.2 knows no root key, and needs the signature of the old release key.
    if old.exists() {
        keys.push(release_key(&old)?);
    }
    Ok(keys)
}

fn finish_renewal(dir: &Path) -> Result<KeySet, Error> {
    for (next, name) in NEXT.into_iter().filter(|(next, _)| dir.join(next).exists()) {
        fs::rename(dir.join(next), dir.join(name)).map_err(file("writing", dir.join(name)))?;
    }
    read_key_set(&dir.join(KEY_SET))
}

/// Copies a key, unless it is lost.
fn keep_copy(key: &Path, copy: &Path) -> Result<(), Error> {
    if !key.exists() {
        return Ok(());
    }
    fs::copy(key, copy).map_err(file("writing", copy))?;
    sync(copy)
}

fn sync(path: &Path) -> Result<(), Error> {
    File::open(path).and_then(|it| it.sync_all()).map_err(file("writing", path))
}

fn generate_payload_key(private: &Path, public: &Path) -> Result<(), Error> {
    // ring makes no RSA keys.
    openssl("genpkey", &["-algorithm", "RSA", "-pkeyopt", "rsa_keygen_bits:2048", "-out"], private, &[])?;
    openssl("pkey", &["-pubout", "-in"], private, &["-out".as_ref(), public.as_os_str()])?;
    sync(private).and_then(|()| sync(public))
}

/// The base64 in a PEM file.
fn read_public_payload_key(path: &Path) -> Result<String, Error> {
    let text = fs::read_to_string(path).map_err(file("reading", path))?;
    Ok(text.lines().filter(|line| !line.starts_with("-----")).collect())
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
