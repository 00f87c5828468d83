//! The boot partition's copy of what a locked machine needs from `/var`: its name and its network configuration.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;
use std::sync::OnceLock;

use proa_base::cmdline::Word;
use proa_config::change::{self, File, NETWORK};
use serde::{Deserialize, Serialize};

use super::{About, Result};
use crate::{command_line::command_line, config_trial::write_file};

const FILE: &str = "/boot/unlock.json";
const DIRECTORY: &str = "/etc/systemd/network";
const PARAMETERS: [&str; 3] = ["proa.dhcp", "proa.interface", "proa.network"];

/// The texts of systemd-networkd's files, by their path in its directory.
pub type Files = BTreeMap<String, String>;

/// A complete network configuration.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Setup {
    /// The kernel parameters for the network.
    pub parameters: String,
    pub files: Files,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Record {
    pub machine_id: String,
    pub name: String,
    pub files: Files,
    /// The last configuration that was confirmed. The undo record of a later change is inside `/var`, so without
    /// this a wrong address would keep the machine from its Tang server, and from reverting.
    pub confirmed: Option<Setup>,
}

impl Setup {
    fn new(words: &[Word], files: &Files) -> Self {
        let is_relevant = |word: &&Word| NETWORK.iter().chain(&PARAMETERS).any(|key| word.key == *key);
        let parameters = Vec::from_iter(words.iter().filter(is_relevant).map(change::render)).join(" ");
        Self { parameters, files: files.clone() }
    }
}

impl Record {
    pub fn load(root: &Path) -> Option<Self> {
        serde_json::from_slice(&fs::read(root.join(&FILE[1..])).ok()?).ok()
    }

    /// The configurations to try, the current one first.
    pub fn setups(&self, words: &[Word]) -> Vec<Setup> {
        let mut all =
            Vec::from_iter([Setup::new(words, &self.files)].into_iter().chain(self.confirmed.clone()));
        all.dedup();
        all
    }

    fn save(&self) -> Result {
        let file = File::new(serde_json::to_vec(self).about(FILE)?, 0o600);
        write_file("/".as_ref(), FILE, Some(&file)).map_err(|error| error.to_string())
    }
}

/// Leaves out the files with keys, such as those for WireGuard.
fn public(mut files: Files) -> Files {
    let is_key = |line: &str| line.split_once('=').is_some_and(|(name, _)| name.trim_end().ends_with("Key"));
    files.retain(|name, text| {
        [".network", ".netdev", ".conf"].iter().any(|it| name.ends_with(it)) && !text.lines().any(is_key)
    });
    files
}

fn read_files() -> Files {
    let entries = |path: &Path| fs::read_dir(path).into_iter().flatten().flatten().map(|it| it.path());
    let paths = entries(DIRECTORY.as_ref()).flat_map(|path| entries(&path).chain([path]));
    let read = |path: &Path| {
        Some((path.strip_prefix(DIRECTORY).ok()?.to_str()?.to_owned(), fs::read_to_string(path).ok()?))
    };
    public(paths.filter_map(|path| read(&path)).collect())
}

/// Whether [`request`] or [`save_network`] has run on this disk.
pub fn has_network_record() -> bool {
    Record::load("/".as_ref()).is_some()
}

/// Lets the next boot encrypt `/var`, and reach Tang servers with these files for systemd-networkd.
///
/// # Errors
/// The boot partition cannot be written.
pub fn request(files: Files) -> Result {
    Record { files: public(files), ..Record::default() }.save()
}

/// Whether the network that this boot has started becomes the fallback of later boots.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Fallback {
    /// It is confirmed, and the machine can unlock itself with it.
    Replace,
    /// That is not known.
    Keep,
}

/// Brings the record up to date on an encrypted machine. Nothing else may write to the boot partition meanwhile.
///
/// # Errors
/// The boot partition cannot be written.
pub fn save_network(fallback: Fallback) -> Result {
    // Later edits have no effect until the next boot, and may be wrong.
    static RUNNING: OnceLock<Setup> = OnceLock::new();
    if !super::is_encrypted() {
        return Ok(());
    }
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default().trim().to_owned();
    let (old, files) = (Record::load("/".as_ref()).unwrap_or_default(), read_files());
    let running = RUNNING.get_or_init(|| Setup::new(&command_line(), &files));
    let confirmed = if fallback == Fallback::Replace { Some(running.clone()) } else { old.confirmed.clone() };
    let new = Record {
        machine_id: read("/etc/machine-id"),
        name: read("/proc/sys/kernel/hostname"),
        files,
        confirmed,
    };
    if new == old { Ok(()) } else { new.save() }
}

#[cfg(test)]
mod tests {
    use proa_base::cmdline::parse;

    use super::*;

    #[test]
    fn a_changed_network_is_tried_before_the_confirmed_one() {
        let record =
            Record { confirmed: Some(Setup::new(&parse("ip=dhcp"), &Files::new())), ..Record::default() };
        let setups = |line| Vec::from_iter(record.setups(&parse(line)).into_iter().map(|it| it.parameters));
        assert_eq!(setups("quiet ip=dhcp etcd.name=a"), ["ip=dhcp"]);
        assert_eq!(setups("proa.network=10.0.0.0/8"), ["proa.network=10.0.0.0/8", "ip=dhcp"]);
    }

    #[test]
    fn no_key_is_copied_to_the_boot_partition() {
        let files = [
            ("a.network", "DHCP=yes"),
            ("a.network.d/b.conf", "DNS=::1"),
            ("w.netdev", "PrivateKey = a"),
            ("w.key", "a"),
        ];
        let kept = public(files.map(|(name, text)| (name.into(), text.into())).into());
        assert_eq!(Vec::from_iter(kept.into_keys()), ["a.network", "a.network.d/b.conf"]);
    }
}
