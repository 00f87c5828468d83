//! The `update.conf` files of machines that come from CoreOS or Flatcar.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use proa_base::settings::read_file;

use crate::settings::{PROGRAM, Refused, is_right};

/// Most bytes of an `update.conf`: it has some lines.
const CONF_BYTES_MAX: u64 = 64 << 10;

/// The names of the original locksmithd, in its environment and in `update.conf`.
pub const OLD_NAMES: [(&str, &str); 11] = [
    ("LOCKSMITHD_ENDPOINT", "endpoints"),
    ("LOCKSMITHD_ETCD_CAFILE", "etcd-cafile"),
    ("LOCKSMITHD_ETCD_CERTFILE", "etcd-certfile"),
    ("LOCKSMITHD_ETCD_KEYFILE", "etcd-keyfile"),
    ("LOCKSMITHD_GROUP", "lock-group"),
    ("LOCKSMITHD_REBOOT_WINDOW_START", "reboot-window-start"),
    ("LOCKSMITHD_REBOOT_WINDOW_LENGTH", "reboot-window-length"),
    ("REBOOT_WINDOW_START", "reboot-window-start"),
    ("REBOOT_WINDOW_LENGTH", "reboot-window-length"),
    ("REBOOT_STRATEGY", "reboot-strategy"),
    ("LOCKSMITHD_REBOOT_STRATEGY", "reboot-strategy"),
];

/// The settings that `update.conf` files give, as pairs for the table. Keys that mean
/// nothing here, as some of the original's, are passed over, too.
pub fn conf_pairs(files: &[PathBuf], refused: &mut Vec<Refused>) -> Vec<(String, String)> {
    let mut pairs: Vec<(String, String)> = Vec::new();
    for path in files {
        let text = match read_conf(path) {
            Ok(text) => text,
            Err(error) if error.kind() == io::ErrorKind::NotFound => continue,
            Err(error) => {
                // It may have been to forbid reboots.
                let text = format!("cannot read {}: {error}", path.display());
                refused.push(Refused::new("reboot-strategy", text));
                continue;
            }
        };
        // Within a file the last line counts, as in a shell: people append theirs.
        let mut own: Vec<(String, String)> = Vec::new();
        for (key, value) in read_file(&text) {
            let spelling = format!("{}: {key}", path.display());
            let Some((name, value)) = known(&key, value) else {
                tracing::warn!("ignoring unknown setting {spelling}");
                continue;
            };
            if is_right(&name, &value, &spelling, refused) {
                own.retain(|(there, _)| *there != name);
                own.push((name, value));
            }
        }
        own.retain(|(name, _)| pairs.iter().all(|(there, _)| there != name));
        pairs.extend(own);
    }
    pairs
}

fn read_conf(path: &Path) -> io::Result<String> {
    use io::Read as _;
    let mut bytes = Vec::new();
    fs::File::open(path)?.take(CONF_BYTES_MAX).read_to_end(&mut bytes)?;
    if bytes.contains(&0) {
        return Err(io::Error::new(io::ErrorKind::InvalidData, "it is not valid UTF-8"));
    }
    Ok(String::from_utf8_lossy(&bytes).into_owned())
}

/// The setting that a key of an `update.conf` is: the original's names, or our
/// own in capital letters with `_`.
fn known(key: &str, value: String) -> Option<(String, String)> {
    if let Some((_, name)) = OLD_NAMES.iter().find(|(old, _)| *old == key) {
        return Some(((*name).to_owned(), value));
    }
    // What people gave the original in its environment, which nobody can change here.
    if key.eq_ignore_ascii_case("ALL_PROXY") {
        return Some(("proxy".to_owned(), value));
    }
    let own = key.to_ascii_lowercase().replace('_', "-");
    let name = own.strip_prefix("locksmithd-").unwrap_or(&own);
    PROGRAM.find(name).map(|setting| (setting.name.to_owned(), value))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::settings::Config;

    /// What these files set, and what of them is passed over.
    fn pairs(files: &[&str]) -> (Vec<(String, String)>, Vec<Refused>) {
        let folder = tempfile::tempdir().unwrap();
        let path = |number: usize| folder.path().join(number.to_string());
        let mut paths: Vec<PathBuf> = (0..files.len()).map(path).collect();
        paths.iter().zip(files).for_each(|(path, text)| fs::write(path, text).unwrap());
        paths.push(path(files.len()));
        let mut refused = Vec::new();
        (conf_pairs(&paths, &mut refused), refused)
    }

    #[test]
    fn the_first_file_that_has_a_key_counts() {
        let files = [
            "GROUP=beta\nPCR_POLICY_SERVER=x\n",
            "GROUP=alpha\nSERVER=https://update.example/v1/update/\nREBOOT_STRATEGY=etcd-lock\n",
            "LOCKSMITHD_REBOOT_WINDOW_START=\"Thu 23:00\"\nLOCKSMITHD_REBOOT_WINDOW_LENGTH=1h30m\n",
        ];
        let settings = PROGRAM.settle(&[], &|_| None, &[], &pairs(&files).0).unwrap();
        let config = Config::from_settings(&settings, Vec::new());
        assert_eq!(config.group, "beta");
        assert_eq!(config.server.unwrap().to_string(), "https://update.example/v1/update/");
        assert_eq!(settings.get("reboot-strategy"), "etcd-lock");
        assert_eq!(settings.get("reboot-window-start"), "Thu 23:00");
        assert_eq!(config.health_units, ["multi-user.target", "etcd.service", "fleetd.service"]);
    }

    #[test]
    fn the_last_line_of_a_file_counts() {
        #[rustfmt::skip]
        let cases = [
            ("REBOOT_STRATEGY=reboot\nREBOOT_STRATEGY=off\n",          "reboot-strategy", "off"),
            ("\u{feff}REBOOT_STRATEGY=off\r\n",                       "reboot-strategy", "off"),
            ("SERVER=http://a/\nSERVER='http://b/' # new\n",          "server",          "http://b/"),
            ("GROUP=stable\nLOCKSMITHD_GROUP=lb\n",                   "group",           "stable"),
            ("GROUP=stable\nLOCKSMITHD_GROUP=lb\n",                   "lock-group",      "lb"),
            ("ALL_PROXY=http://p:3128\n",                             "proxy",           "http://p:3128"),
            ("PROXY=http://me:secret@p:3128\n",                       "proxy",           "http://me:secret@p:3128"),
            ("LOCKSMITHD_ENDPOINT=http://10.0.0.1:2379\n",            "endpoints",       "http://10.0.0.1:2379"),
        ];
        for (text, name, want) in cases {
            let settings =
                PROGRAM.settle(&[], &|_| None, &[], &pairs(&[text, "REBOOT_STRATEGY=reboot"]).0).unwrap();
            assert_eq!(settings.get(name), want, "{text}");
        }
    }

    #[test]
    fn a_bad_value_is_told_with_its_file_and_costs_nothing_else() {
        #[rustfmt::skip]
        let cases = [
            ("SERVER=ftp://x/",                   "server"),
            ("SERVER=update.example",             "server"),
            ("ALL_PROXY=socks5://p:1",            "proxy"),
            ("REBOOT_STRATEGY=best-effort-ish",   "reboot-strategy"),
            ("POLL_INTERVAL=0",                   "poll-interval"),
            ("REBOOT_WINDOW_START=25:00",         "reboot-window-start"),
            ("LOCKSMITHD_REBOOT_WINDOW_LENGTH=0", "reboot-window-length"),
            ("ENDPOINTS=http://",                 "endpoints"),
        ];
        for (bad, name) in cases {
            let (pairs, refused) = pairs(&["", &format!("{bad}\nGROUP=beta\n")]);
            assert_eq!(pairs, [("group".to_owned(), "beta".to_owned())], "{bad}");
            let [refused] = refused.as_slice() else { panic!("{bad}: {refused:?}") };
            assert!(refused.name == name && refused.text.contains("/1: "), "{refused:?}");
        }
        let (_, refused) = pairs(&["S\0E\0R\0V\0E\0R\0"]);
        assert_eq!(refused[0].name, "reboot-strategy", "what cannot be read may forbid reboots");
        for good in ["SERVER=disabled", "REBOOT_WINDOW_START=", "ENDPOINTS=a:2379,https://b:2379"] {
            assert_eq!(pairs(&[good]).1, [], "{good}");
        }
    }
}
