//! The cluster's key: from where a machine is given it to where it keeps it.
//!
//! It comes by the firmware, among the words for the kernel command line, or in a file on
//! the boot partition. Everybody reads the command line, so the key is taken out of it
//! before that is shown. What a machine was given once it keeps: a key that is changed
//! while the machine runs stays changed, until other words come.
//!
//! A key under a misspelt parameter name is removed from the command line too. It is used only
//! on a machine's first boot: a running cluster would lose a member that suddenly required it.

use crate::{
    console,
    error::StartError,
    identity,
    mounts::{RUN_FOLDER, in_new_root, told},
};
use proa_base::{
    cmdline::{self, Word},
    file,
    text::decode_any,
};
pub use proa_config::key_parameter::holds_key;
use proa_config::key_parameter::valid_key_in;
use proa_key::{BadFile, Keys};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// The word for the kernel command line.
pub const WORD: &str = "proa.key";

/// The file on the boot partition.
pub const FILE: &str = "key.txt";

/// Where firmware has it, by the name that systemd gives credentials there.
/// Source: systemd's documentation, "System and Service Credentials".
const QEMU: &str = "/sys/firmware/qemu_fw_cfg/by_name/opt/io.systemd.credentials/proa.key/raw";
const SMBIOS: &str = "/sys/firmware/dmi/entries";
pub const SMBIOS_STRING: &str = "io.systemd.credential:proa.key=";

/// What was taken out of the command line, from one stage to the next.
fn taken() -> PathBuf {
    Path::new(RUN_FOLDER).join("key")
}

/// The same for a key under a misspelt parameter name.
fn taken_misspelt() -> PathBuf {
    Path::new(RUN_FOLDER).join("misspelt-key")
}

/// The key that was taken out of the command line under a misspelt name.
pub fn misspelt() -> Option<String> {
    fs::read_to_string(taken_misspelt()).ok().filter(|key| !key.trim().is_empty())
}

/// A command line, separated from the keys in it.
#[derive(Debug, PartialEq, Eq)]
pub struct Split {
    /// The other parameters.
    pub rest: String,
    /// The value of the last `proa.key`.
    pub key: Option<String>,
    /// A key under another name or none, as in `PROA.KEY=KEY` and `proa.key = KEY`.
    pub misspelt: Option<String>,
}

/// Separates a command line from every parameter that [`holds_key`].
pub fn split(line: &str) -> Split {
    let (rest, removed) = cmdline::partition(line, holds_key);
    let (mut exact, others): (Vec<Word>, Vec<Word>) = removed.into_iter().partition(|word| word.key == WORD);
    let mistyped = || others.iter().rev().find_map(|word| word.value.clone());
    let misspelt = others.iter().rev().find_map(valid_key_in).or_else(mistyped);
    Split { rest, key: exact.pop().and_then(|word| word.value), misspelt }
}

/// A command line without the key, which is laid aside for root alone.
///
/// # Errors
/// The system's.
pub fn take_out(line: &str) -> std::io::Result<String> {
    let Split { rest, key, misspelt } = split(line);
    for (path, key) in [(taken(), key), (taken_misspelt(), misspelt)] {
        key.map_or(Ok(()), |key| file::replace_secret(&path, key.as_bytes()))?;
    }
    Ok(rest)
}

/// What the machine was given, wherever. `boot` is the boot partition.
pub fn given(boot: &Path) -> Option<String> {
    let given = [
        fs::read(QEMU).ok(),
        key_among(&smbios_strings()),
        fs::read(taken()).ok(),
        fs::read(boot.join(FILE)).ok(),
    ];
    given.into_iter().flatten().map(|bytes| decode_any(&bytes)).find(|text| !text.trim().is_empty())
}

/// The keys that this machine goes by from its next start on; `None` if it is open then.
///
/// # Errors
/// It was given something else, or has it.
pub fn of_next_start(kept: &Path, boot: &Path) -> Result<Option<Keys>, BadFile> {
    let known = fs::read_to_string(kept).ok();
    let Some(given) = given(boot) else { return known.map(|text| text.parse()).transpose() };
    let given: Keys = given.parse()?;
    // Somebody may have changed it since it was given.
    let is_old = fs::read_to_string(mark_of(kept)).is_ok_and(|name| name == given.names());
    let known = known.filter(|_| is_old).and_then(|text| text.parse().ok());
    Ok(Some(known.unwrap_or(given)))
}

/// Has the machine keep the key that it was given, in this file. `boot` is the boot partition.
///
/// # Errors
/// It cannot be written down.
pub fn keep(kept: &Path, boot: &Path) -> Result<(), StartError> {
    // A file that is put there to unlock the disks may have an old or a foreign key. Adopting that would also
    // replace their recovery keys.
    if let Some(own) = fs::read_to_string(kept)
        .ok()
        .and_then(|it| it.parse::<Keys>().ok())
        .filter(|_| crate::encryption::is_encrypted())
    {
        let other = given(boot)
            .and_then(|it| it.parse::<Keys>().ok())
            .filter(|it| own.all().all(|key| *key != it.own));
        if let Some(other) = other {
            console::say(format_args!(
                "ignoring the cluster key {}: an encrypted machine changes its key only with proactl key or proa-key set",
                other.names()
            ));
        }
        return Ok(());
    }
    let is_first_boot = !identity::path(&in_new_root("var/lib/proa")).exists();
    keep_one_of(kept, given(boot), misspelt(), is_first_boot)
}

fn keep_one_of(
    kept: &Path,
    given: Option<String>,
    misspelt: Option<String>,
    is_first_boot: bool,
) -> Result<(), StartError> {
    let is_used = given.is_none() && is_first_boot;
    if misspelt.is_some() {
        let result = if is_used { "using it" } else { "ignoring it" };
        console::say_for_the_log(format_args!(
            "found a cluster key under a misspelled kernel parameter; {result}. Write {WORD}=KEY, without spaces"
        ));
    }
    if let Some(given) = given.or(misspelt.filter(|_| is_used)) {
        take(kept, &given).inspect_err(|_| {
            // A full disk takes an empty file, with which the store does not start. Without one it
            // would be open, which nobody asked for.
            let _ = fs::File::options().append(true).create(true).open(kept);
        })?;
    }
    if !kept.exists() && !crate::provisioning::is_pending() {
        console::say(proa_base::exposure::NO_KEY);
    }
    Ok(())
}

/// The file with the name of what was given last.
fn mark_of(kept: &Path) -> PathBuf {
    kept.with_extension("given")
}

fn take(kept: &Path, given: &str) -> Result<(), StartError> {
    let mark = mark_of(kept);
    let keys = given.parse::<Keys>();
    // What tells keys from each other is no secret, and nothing follows from it.
    let name = keys.as_ref().map_or_else(|_| "none".to_owned(), Keys::names);
    let known = fs::read_to_string(&mark).unwrap_or_default();
    // `proactl auth disable` renames the file, and cannot remove a key that the firmware passes.
    if known == name && (kept.exists() || kept.with_extension("disabled").exists()) {
        return Ok(());
    }
    let text = match keys {
        Ok(keys) => {
            console::say(format_args!("this machine belongs to cluster {name}"));
            keys.render()
        }
        Err(error) if fs::read_to_string(kept).is_ok_and(|known| !known.is_empty()) => {
            console::say_for_the_log(format_args!("{WORD}: {error}; keeping the previous key"));
            return Ok(());
        }
        // Without a key the machine would be open to everybody, which nobody asked for.
        Err(error) => {
            console::say_for_the_log(format_args!(
                "{WORD}: {error}; the store will not start without a valid key"
            ));
            String::new()
        }
    };
    told(file::replace_secret(kept, text.as_bytes()), "write", kept)?;
    told(file::replace(&mark, name.as_bytes()), "write", &mark)?;
    Ok(())
}

/// The strings of vendors. Source: SMBIOS 3.7, 7.12: behind a structure stand its strings, each
/// ended by a zero.
pub fn smbios_strings() -> Vec<Vec<u8>> {
    let entries = fs::read_dir(SMBIOS).into_iter().flatten().flatten();
    let mut vendors = Vec::from_iter(
        entries.filter(|it| it.file_name().to_string_lossy().starts_with("11-")).map(|it| it.path()),
    );
    vendors.sort();
    vendors
        .iter()
        .filter_map(|path| fs::read(path.join("raw")).ok())
        .flat_map(|raw| strings_of(&raw))
        .collect()
}

fn strings_of(raw: &[u8]) -> Vec<Vec<u8>> {
    let strings = raw.get(1).and_then(|length| raw.get(usize::from(*length)..)).unwrap_or_default();
    strings.split(|byte| *byte == 0).map(<[u8]>::to_vec).collect()
}

fn key_among(strings: &[Vec<u8>]) -> Option<Vec<u8>> {
    strings.iter().find_map(|text| text.strip_prefix(SMBIOS_STRING.as_bytes())).map(<[u8]>::to_vec)
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use proa_key::ClusterKey;
    use std::os::unix::fs::PermissionsExt as _;

    fn text(byte: u8) -> String {
        ClusterKey::from_random([byte; 16]).reveal()
    }

    #[test]
    fn a_machine_keeps_its_key_until_it_is_given_another_one() {
        let folder = tempfile::tempdir().unwrap();
        let file = &folder.path().join("key");
        let kept = || fs::read_to_string(file).unwrap();
        take(file, &text(1)).unwrap();
        assert_eq!(kept(), text(1) + "\n");
        assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
        // Somebody has changed it while the machine ran.
        fs::write(file, text(2)).unwrap();
        take(file, &text(1)).unwrap();
        assert_eq!(kept(), text(2));
        take(file, &format!("{},open", text(3))).unwrap();
        assert_eq!(kept(), text(3) + "\nopen\n");
        let mark = fs::read_to_string(file.with_extension("given")).unwrap();
        assert!(!text(3).contains(&mark) && mark.ends_with(",open"), "{mark}");
    }

    #[test]
    fn who_is_installed_from_a_machine_gets_its_key() {
        let folder = tempfile::tempdir().unwrap();
        let (file, boot) = (&folder.path().join("key"), folder.path());
        let next = || of_next_start(file, boot).map(|keys| keys.map(|keys| keys.render()));
        assert_eq!(next(), Ok(None));
        fs::write(boot.join(FILE), format!("\u{feff}{}\r\n", text(1))).unwrap();
        assert_eq!(next(), Ok(Some(text(1) + "\n")), "somebody has written it just now");
        keep(file, boot).unwrap();
        fs::write(file, text(2)).unwrap();
        assert_eq!(next(), Ok(Some(text(2) + "\n")), "it was changed while the machine ran");
        fs::write(boot.join(FILE), text(3)).unwrap();
        assert_eq!(next(), Ok(Some(text(3) + "\n")));
        fs::write(boot.join(FILE), "no key").unwrap();
        assert!(next().is_err());
    }

    #[test]
    fn a_machine_that_cannot_keep_its_key_is_not_open() {
        let folder = tempfile::tempdir().unwrap();
        let (file, boot) = (&folder.path().join("key"), folder.path());
        fs::write(boot.join(FILE), text(1)).unwrap();
        fs::create_dir(file.with_extension("new")).unwrap();
        keep(file, boot).unwrap_err();
        assert_eq!(fs::read_to_string(file).unwrap(), "");
        fs::remove_dir(file.with_extension("new")).unwrap();
        keep(file, boot).unwrap();
        assert_eq!(fs::read_to_string(file).unwrap(), text(1) + "\n");
    }

    #[test]
    fn a_machine_with_a_bad_key_is_not_open() {
        let folder = tempfile::tempdir().unwrap();
        let file = &folder.path().join("key");
        take(file, "abcd-efgh").unwrap();
        assert_eq!(fs::read_to_string(file).unwrap(), "");
        take(file, &text(1)).unwrap();
        assert_eq!(fs::read_to_string(file).unwrap(), text(1) + "\n");
        take(file, "abcd-efgh").unwrap();
        assert_eq!(fs::read_to_string(file).unwrap(), text(1) + "\n", "a slip loses no cluster");
    }

    #[test]
    fn firmware_has_it_among_the_strings_of_vendors() {
        let of_structure = |raw: &[u8]| key_among(&strings_of(raw));
        let raw = |strings: &[u8]| [&[11, 5, 0, 0, 2], strings].concat();
        let found = of_structure(&raw(b"other=1\0io.systemd.credential:proa.key=abcd\0\0"));
        assert_eq!(found.as_deref(), Some(b"abcd".as_slice()));
        assert_eq!(of_structure(&raw(b"io.systemd.credential:proa.keys=a\0\0")), None);
        assert_eq!(of_structure(&[11]), None);
    }

    #[test]
    fn a_key_leaves_the_command_line_under_any_name() {
        let key = text(1);
        let names = [
            "PROA.KEY=",
            "Proa.key=",
            "proa_key=",
            "proa-key=",
            "proa.kye=",
            "proa.key:",
            "key=",
            "x=y=",
            "",
        ];
        for name in names.into_iter().chain(["proa.key= ", "proa.key ="]) {
            for value in [key.clone(), format!("'{key}'"), format!("\"{key}\"")] {
                let Split { rest, misspelt, .. } = split(&format!("a=1 {name}{value} b"));
                assert_eq!((rest.as_str(), misspelt.as_ref()), ("a=1 b", Some(&key)), "{name}{value}");
            }
        }
        let want = |rest: &str, key: Option<&str>, misspelt: Option<&str>| Split {
            rest: rest.to_owned(),
            key: key.map(str::to_owned),
            misspelt: misspelt.map(str::to_owned),
        };
        assert_eq!(split(&format!("proa.key = {key},open")), want("=", None, Some(&format!("{key},open"))));
        assert_eq!(split(&format!("proa.key={key}")), want("", Some(&key), None));
        assert_eq!(split(&format!("PROA_KEY={}", &key[1..])), want("", None, Some(&key[1..])));
        let other = "proa.key-file=/k systemd.machine_id=0123456789abcdef0123456789abcdef";
        assert_eq!(split(other), want(other, None, None));
    }

    #[test]
    fn a_misspelt_key_is_used_only_by_a_new_machine_without_another_key() {
        for (given, is_first_boot, want) in
            [(None, true, Some(1)), (None, false, None), (Some(2), true, Some(2))]
        {
            let folder = tempfile::tempdir().unwrap();
            let file = &folder.path().join("key");
            keep_one_of(file, given.map(text), Some(text(1)), is_first_boot).unwrap();
            assert_eq!(fs::read_to_string(file).ok(), want.map(|byte| text(byte) + "\n"));
        }
    }
}
