//! Moves the cluster key and the user data from the boot partition into the encrypted `/var`.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::FileExt;
use std::path::Path;

use proa_base::cmdline::{self, Word};
use proa_base::{file, text::decode_any};
use proa_config::{change, key_parameter::holds_key};
use proa_key::Keys;

use super::{About, Result, fat};
use crate::boot_partition::{WORDS_FILE, while_writable};
use crate::config_trial::write_file;
use crate::provisioning::{BOOT_FILES, URL_PARAMETERS};
use crate::{cluster_key, sys};

/// Receives the files.
const DIRECTORY: &str = "var/lib/proa/encryption/boot";
/// Exists while the unused space of the boot partition is known to be zero.
const MARKER: &str = "/var/lib/proa/encryption/boot-is-clean";
const OTHER_FILES: [&str; 4] =
    [cluster_key::FILE, "vendor-data", "digitalocean_meta_data.json", "openstack/latest/user_data"];
/// Larger files are not searched for a key.
const MAX_SEARCHED_BYTES: u64 = 1 << 20;

/// Whether a parameter has the cluster key, or tells where to download it.
fn is_secret(word: &Word) -> bool {
    holds_key(word) || word.key == "ds" || URL_PARAMETERS.contains(&word.key.as_str())
}

fn without_secrets(text: &str) -> String {
    let clean = |line: &str| match cmdline::partition(line, is_secret) {
        (_, removed) if removed.is_empty() => format!("{line}\n"),
        (rest, _) => format!("{rest}\n"),
    };
    text.lines().map(clean).collect()
}

/// The files with secrets, which include an editor's backup of `key.txt`.
fn secret_files(boot: &Path) -> Vec<String> {
    let has_key = |path: &Path| {
        let is_small = path.metadata().is_ok_and(|it| it.len() <= MAX_SEARCHED_BYTES);
        let text = decode_any(&is_small.then(|| fs::read(path).ok()).flatten().unwrap_or_default());
        text.split(|it: char| !it.is_ascii_alphanumeric() && it != '-')
            .any(|word| word.len() >= 32 && word.parse::<Keys>().is_ok())
    };
    let entries = fs::read_dir(boot).into_iter().flatten().flatten().filter(|it| has_key(&it.path()));
    let found = entries.filter_map(|it| it.file_name().into_string().ok());
    let found = found.filter(|name| !name.eq_ignore_ascii_case(WORDS_FILE) && !name.ends_with(".TMP"));
    let known = BOOT_FILES.into_iter().chain(OTHER_FILES).filter(|name| boot.join(name).exists());
    known.map(str::to_owned).chain(found).collect()
}

/// Removes the secrets from the boot partition of an encrypted machine, and zeroes its unused space. The cluster key
/// must be installed, the user data applied, and nothing else may write to the partition meanwhile.
///
/// # Errors
/// A file cannot be moved, or the partition cannot be written. The next boot tries again.
pub fn remove_boot_secrets(root: &Path) -> Result {
    if !super::is_encrypted() {
        return Ok(());
    }
    let boot = root.join("boot");
    let mounts = fs::read_to_string("/proc/self/mounts").unwrap_or_default();
    let mounted =
        mounts.lines().find_map(|line| Some(line.split_once(&format!(" {} vfat ", boot.display()))?.0));
    let Some(device) = mounted else { return Ok(()) };
    let (files, text) =
        (secret_files(&boot), decode_any(&fs::read(boot.join(WORDS_FILE)).unwrap_or_default()));
    let has_secret_parameter = text.lines().flat_map(cmdline::parse).any(|it| is_secret(&it));
    if files.is_empty() && !has_secret_parameter && root.join(&MARKER[1..]).exists() {
        return Ok(());
    }
    let clean = || {
        write_file(root, MARKER, None)?;
        files.iter().try_for_each(|name| move_file(&boot, name, &root.join(DIRECTORY)))?;
        if has_secret_parameter {
            let file = change::File::new(without_secrets(&text), 0o600);
            write_file(root, &format!("/boot/{WORDS_FILE}"), Some(&file))?;
        }
        sys::sync();
        zero_unused(device.as_ref())?;
        file::replace(&root.join(&MARKER[1..]), b"")
    };
    clean().about("cannot remove the secrets from the boot partition")
}

fn move_file(boot: &Path, name: &str, directory: &Path) -> io::Result<()> {
    let path = boot.join(name);
    // FAT ignores case, so a file may be listed twice.
    if !path.exists() {
        return Ok(());
    }
    file::replace_secret(&directory.join(name), &fs::read(&path)?)?;
    sys::sync();
    while_writable(boot, || {
        // FAT has no journal. While the file is open, its clusters are not freed before its entry is gone.
        let _open = File::open(&path)?;
        fs::remove_file(&path)?;
        File::open(path.parent().unwrap_or(boot))?.sync_all()
    })
}

fn zero_unused(device: &Path) -> io::Result<()> {
    const CHUNK_BYTES: usize = 1 << 20;
    let device = File::options().read(true).write(true).open(device)?;
    // Files are cached separately from their device.
    sys::forget(&device);
    let read = |offset, length| {
        let mut bytes = vec![0; length];
        device.read_exact_at(&mut bytes, offset).map(|()| bytes)
    };
    let zeros = vec![0; CHUNK_BYTES];
    for range in fat::unused(read)? {
        // The device zeroes whole chunks faster than they can be read.
        let step = CHUNK_BYTES as u64;
        let (start, end) = (range.start.next_multiple_of(step), range.end / step * step);
        let done =
            if start < end && sys::zero(&device, start, end - start).is_ok() { start..end } else { 0..0 };
        for offset in range.clone().step_by(CHUNK_BYTES).filter(|it| *it < done.start || it + step > done.end)
        {
            let zeros = &zeros[..CHUNK_BYTES.min((range.end - offset) as usize)];
            if read(offset, zeros.len())? != zeros {
                device.write_all_at(zeros, offset)?;
            }
        }
    }
    device.sync_all().inspect(|()| sys::forget(&device))
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use std::process::Command;

    use proa_key::ClusterKey;

    use super::*;

    #[test]
    fn only_the_key_and_its_sources_leave_the_parameters() {
        let key = ClusterKey::from_random([1; 16]).reveal();
        let text = format!(
            "# my  \"notes\r\na=1 proa.key={key} b\n# proa.kye={key}\ncloud-config-url=http://a/b c=\"d e\""
        );
        assert_eq!(without_secrets(&text), "# my  \"notes\na=1 b\n#\nc=\"d e\"\n");
    }

    #[test]
    fn deleted_files_and_the_ends_of_clusters_are_zeroed_and_all_files_stay() {
        for options in ["-F 16", "-F 32 -s 1", "-F 16 -S 4096 -s 2"] {
            let directory = tempfile::tempdir().unwrap();
            let run = |script: &str| {
                let mut shell = Command::new("bash");
                shell
                    .args(["-euc", &format!("PATH=$PATH:/usr/sbin; {script}")])
                    .current_dir(directory.path());
                let output = shell.output().unwrap();
                assert!(output.status.success(), "{options}: {script}: {output:?}");
            };
            run(&format!(
                "truncate -s 64M fat; mkfs.fat {options} fat; mkdir -p in/a/b; : >in/empty
                 for n in $(seq 300); do seq $n 999 >\"in/a/b/long name $n\"; done; seq 99999 >in/large
                 mcopy -s -i fat in ::; yes SECRET | head -c 300K >secret; mcopy -i fat secret ::
                 mcopy -i fat secret ::PROA0.TMP; mdel -i fat ::secret; echo the-end >short; mcopy -i fat short ::
                 offset=$(grep -abom1 the-end fat | cut -d: -f1)
                 printf SECRET | dd of=fat bs=1 seek=$((offset + 8)) conv=notrunc"
            ));
            zero_unused(&directory.path().join("fat")).unwrap();
            run(
                "[ $(grep -ac SECRET fat) = 0 ]; fsck.fat -n fat; mkdir out; mcopy -s -i fat ::in ::short out
                 diff -r in out/in; cmp short out/short",
            );
        }
    }

    #[test]
    fn another_file_system_is_left_alone() {
        let file = tempfile::NamedTempFile::new().unwrap();
        for byte in [0, 0xff] {
            fs::write(file.path(), [byte; 1 << 16]).unwrap();
            assert!(zero_unused(file.path()).is_err());
        }
    }
}
