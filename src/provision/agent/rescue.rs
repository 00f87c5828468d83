//! The operator's access to a machine whose user data has failed.
//!
//! The keys come from whatever could be read of the sources. They last only until the user data is applied,
//! because the corrected file may have other ones.
//!
//! Only proad gets the cluster key, from `/run`, so a corrected file can still name another cluster.

use std::path::Path;

use proa_base::{file, machine::key_file, settings::Program};
use proa_provision_model::{Config, Content, Entry, Kind, SecretBytes, User};

use crate::network::Network;
use crate::source::{self, Document, Includes};
use crate::system::{self, About, read_text, say, systemctl};
use crate::{Result, plan};

/// The SSH keys, below the home directory of `core`.
pub(crate) const SSH_KEYS_FILE: &str = "/home/core/.ssh/authorized_keys.d/provisioning-failed";
/// The cluster key. Only `proad` gets it, so the machine does not belong to the cluster yet.
const KEY_FILE: &str = "/run/proa/provision/rescue-key";
const DROP_IN: &str = "/run/systemd/system/proad.service.d/provisioning-failed.conf";
/// `sshd-keys` starts the server only once while this file exists.
const SSHD_MARKER: &str = "/run/proa/sshd-started";

/// Lets the owners of the keys in `documents` in. If those have no key, the previous attempt's stay.
pub fn open(documents: &[Document], programs: &[&Program], network: &mut Network) {
    let includes = if network.is_usable() { Includes::Download } else { Includes::Skip };
    let config = source::salvage(documents, programs, includes).config;
    let results = [
        admit_ssh_keys(&config.administrator_keys()),
        crate::encryption::note_request(&config),
        config.key.as_ref().map_or(Ok(()), admit_cluster_key),
        network.start_unless_usable(&config),
    ];
    results
        .into_iter()
        .filter_map(Result::err)
        .for_each(|error| say(format!("cannot allow access: {error}")));
}

fn admit_ssh_keys(keys: &[String]) -> Result {
    let text = keys.join("\n") + "\n";
    if keys.is_empty() || read_text(SSH_KEYS_FILE) == text {
        return Ok(());
    }
    let owner = Some("core".to_owned());
    let entry = |kind, mode| Entry {
        kind,
        mode: Some(mode),
        user: owner.clone(),
        group: owner.clone(),
        overwrite: true,
    };
    let mut config = Config { users: [("core".into(), User::default())].into(), ..Config::default() };
    for directory in Path::new(SSH_KEYS_FILE).ancestors().skip(1).take(2) {
        config.files.insert(directory.display().to_string(), entry(Kind::Directory, 0o700));
    }
    let parts = vec![Content::Inline(SecretBytes(text.into()))];
    config.files.insert(SSH_KEYS_FILE.into(), entry(Kind::File { parts, append: false }, 0o600));
    plan::write(&plan::files(&config, Path::new("/"))?.files)?;
    say("the administrators' SSH keys can log in as core");
    systemctl(&["--no-block", "start", "sshd-keys.service"])
}

fn admit_cluster_key(key: &SecretBytes) -> Result {
    if key_file().exists() || read_text(KEY_FILE).as_bytes() == key.0 {
        return Ok(());
    }
    let drop_in = format!("[Service]\nEnvironment=PROA_KEY_FILE={KEY_FILE}\n");
    file::replace(DROP_IN.as_ref(), drop_in.as_bytes()).about(DROP_IN)?;
    system::scratch("")?;
    file::replace_secret(KEY_FILE.as_ref(), &key.0).about(KEY_FILE)?;
    systemctl(&["daemon-reload"])?;
    say("proactl can connect with an identity of the user data's cluster");
    systemctl(&["--no-block", "try-restart", "proad.service"])
}

/// Whether the machine has a cluster key, or would get one from [`keep_cluster_key`].
pub fn has_cluster_key() -> bool {
    key_file().exists() || Path::new(KEY_FILE).exists()
}

/// Makes the cluster key permanent, so that skipping the user data does not lock the operator out.
pub fn keep_cluster_key() -> Result {
    let key = read_text(KEY_FILE);
    if key.is_empty() || key_file().exists() {
        return Ok(());
    }
    file::replace_secret(&key_file(), key.as_bytes()).about("cannot save the cluster key")
}

/// Removes the SSH keys, and their directory if it is empty then.
pub fn remove_ssh_keys() -> Result {
    if !Path::new(SSH_KEYS_FILE).exists() {
        return Ok(());
    }
    Path::new(SSH_KEYS_FILE).ancestors().take(2).try_for_each(|path| system::remove(&path.to_string_lossy()))
}

/// Lets `proad` and SSH start as on any other machine. They must be stopped, and systemd must be reloaded next.
pub fn close() -> Result {
    [DROP_IN, KEY_FILE, SSHD_MARKER].into_iter().try_for_each(system::remove)
}
