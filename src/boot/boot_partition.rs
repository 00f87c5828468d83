//! The boot partition: a FAT that any computer can write, mounted on `/boot`. It has the
//! machine's own words for the kernel command line, for firmware gives it none.

use crate::{
    cluster_key,
    command_line::put_over_command_line,
    console,
    disks::device,
    error::StartError,
    mounts::{self, in_new_root, told},
    network,
    provisioning::URL_PARAMETERS,
    sys,
};
use proa_base::{cmdline, text::decode_any};
use proa_config::change::NETWORK;
use proa_update_disk::Slots;
use std::{fs, io, path::Path};

/// Its file system.
pub const FILE_SYSTEM: &str = "vfat";

/// How it is mounted, whether it can be written to or not.
pub const FLAGS: libc::c_ulong = libc::MS_NOSUID | libc::MS_NODEV | libc::MS_NOEXEC;

/// The file with the words.
pub const WORDS_FILE: &str = "cmdline.txt";

/// The boot loader's parameters, without the cluster key.
pub const LOADER_FILE: &str = "/run/proa/loader-cmdline";

/// Keys of words that were wanted before the file is read: by the kernel, and to find
/// the disk that it is on.
const TOO_LATE: [&str; 3] = ["console", "memmap", "proa.disk"];

/// Parameters without a namespace that systemd or the provisioning agent reads.
const USERSPACE: [&str; 7] = ["debug", "ds", "emergency", "fstab", "quiet", "rescue", "single"];

/// Mounts the boot partition of this disk read-only, and puts its words before those of
/// the kernel command line, which are stronger. A machine boots without them, too.
///
/// Returns them as [`parameters_in`] does.
pub fn mount(slots: &Slots) -> String {
    let read = || -> Result<String, StartError> {
        let loader = cluster_key::split(&fs::read_to_string("/proc/cmdline").unwrap_or_default()).rest;
        mounts::write(Path::new(LOADER_FILE), &loader)?;
        let Some(partition) = slots.boot_partition() else { return Ok(String::new()) };
        let device = device(slots.disk(), partition.number, partition.first_lba)?;
        let folder = in_new_root("boot");
        // The cluster's key may be there.
        let mounted = sys::mount(&device, &folder, FILE_SYSTEM, libc::MS_RDONLY | FLAGS, "umask=0077");
        told(mounted, "mount", &device)?;
        add_words(&folder.join(WORDS_FILE))
    };
    read().unwrap_or_else(|error| {
        console::say(format_args!("cannot read the boot partition: {}", console::chain(&error)));
        String::new()
    })
}

/// The parameters that the text of `cmdline.txt` adds to the command line, without the cluster key.
pub fn parameters_in(text: &str) -> String {
    cluster_key::split(&Vec::from_iter(lines(text).flatten()).join(" ")).rest
}

/// Updates `/proc/cmdline` from `cmdline.txt` on a running machine, for programs that start afterwards.
///
/// # Errors
/// A file cannot be read or written.
pub fn reload_words() -> io::Result<()> {
    let text = decode_any(&fs::read(Path::new("/boot").join(WORDS_FILE)).unwrap_or_default());
    let words: String = lines(&text).flatten().map(|line| format!("{line} ")).collect();
    let loader = fs::read_to_string(LOADER_FILE)?;
    put_over_command_line(|_| words + loader.trim()).map_err(io::Error::other)
}

/// Runs `write`, and repeats it with the partition at `directory` mounted read-write if that is necessary.
pub fn while_writable(directory: &Path, write: impl Fn() -> io::Result<()>) -> io::Result<()> {
    let remount = |flags| sys::mount(Path::new(""), directory, "", libc::MS_REMOUNT | FLAGS | flags, "");
    match write() {
        Err(error) if error.kind() == io::ErrorKind::ReadOnlyFilesystem => {
            remount(0)?;
            write().and(remount(libc::MS_RDONLY))
        }
        result => result,
    }
}

fn add_words(file: &Path) -> Result<String, StartError> {
    let text = match fs::read(file) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(String::new()),
        read => told(read, "read", file)?,
    };
    let mut words = String::new();
    // A letter that is none does not keep a machine from starting.
    for line in lines(&decode_any(&text)) {
        match line {
            Ok(line) => words += &format!("{line} "),
            Err(fault) => console::say(format_args!("{WORDS_FILE}, {fault}; ignoring the file")),
        }
    }
    too_late(&words).for_each(|fault| console::say(format_args!("{WORDS_FILE}, {fault}")));
    for key in linux_parameters(&words) {
        console::say(format_args!(
            "{WORDS_FILE}, {key}: Linux does not read this file; set its parameters in the boot loader"
        ));
    }
    if !words.is_empty() {
        put_over_command_line(|line| words + line)?;
    }
    Ok(parameters_in(&decode_any(&text)))
}

/// The lines with words, or what is wrong with them: what would change the meaning of the
/// words behind them.
pub fn lines(text: &str) -> impl Iterator<Item = Result<&str, String>> {
    // Some editors begin a file with this mark.
    let text = text.trim_start_matches('\u{feff}');
    let lines = (1..).zip(text.lines().map(str::trim));
    lines.filter(|(_, line)| !line.is_empty() && !line.starts_with('#')).map(|(number, line)| {
        if line.contains('\0') {
            // To whoever reads the command line it ends there.
            Err(format!("line {number}: not valid text"))
        } else if line.matches('"').count() % 2 == 1 {
            Err(format!("line {number}: unterminated quote"))
        } else if line.split_whitespace().any(|word| word == "--") {
            Err(format!("line {number}: parameters after -- are not allowed"))
        } else {
            Ok(line)
        }
    })
}

/// What is wrong with words that do nothing here.
fn too_late(words: &str) -> impl Iterator<Item = String> {
    let words = cmdline::parse(words).into_iter().filter(|word| TOO_LATE.contains(&word.key.as_str()));
    words.map(|word| {
        format!("{}: this parameter has no effect in this file; set it in the boot loader", word.key)
    })
}

/// The parameters that seem to be meant for Linux itself. They are no error, because a unit may test for any name.
fn linux_parameters(words: &str) -> Vec<String> {
    let known = [&TOO_LATE[..], &USERSPACE, &NETWORK, &URL_PARAMETERS].concat();
    let keys = cmdline::parse(&cluster_key::split(words).rest).into_iter().map(|word| word.key);
    // Anything else could be a part of a mistyped secret.
    let is_name = |key: &str| {
        key.len() <= 32 && key.bytes().all(|it| it.is_ascii_lowercase() || it.is_ascii_digit() || it == b'-')
    };
    keys.filter(|key| is_name(key) && !known.contains(&key.as_str()))
        .map(|key| key.replace('-', "_"))
        .collect()
}

/// Whether these can be a machine's words for the kernel command line.
///
/// # Errors
/// What is wrong with them.
pub fn check_words(words: &str) -> Result<(), String> {
    lines(words).try_for_each(|line| line.map(drop))?;
    too_late(words).chain(network::faults(&cmdline::parse(words))).next().map_or(Ok(()), Err)
}

#[cfg(test)]
mod tests {
    use super::{check_words, decode_any, lines, linux_parameters};

    #[test]
    fn parameters_of_linux_are_reported_but_not_refused() {
        let words =
            "init_on_alloc=0 proa.autologin ip=dhcp nosmt e1000.debug=1 ds=nocloud rescue Secret+Text";
        assert_eq!(linux_parameters(words), ["init_on_alloc", "nosmt"]);
        assert_eq!(check_words(words), Ok(()));
    }

    #[test]
    fn lines_with_words_are_read() {
        let text = "\u{feff}# for this machine\r\nproa.autologin\r\n\n  a=\"b c\" d \nx=\"y\na -- b\nlast";
        let read: Vec<_> = lines(text).collect();
        let want = [
            Ok("proa.autologin"),
            Ok("a=\"b c\" d"),
            Err("line 5: unterminated quote".to_owned()),
            Err("line 6: parameters after -- are not allowed".to_owned()),
            Ok("last"),
        ];
        assert_eq!(read, want);
    }

    #[test]
    fn a_file_is_text_of_either_kind() {
        let wide: Vec<u8> = "\u{feff}a=b\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(lines(&decode_any(&wide)).collect::<Vec<_>>(), [Ok("a=b")]);
        assert_eq!(lines(&decode_any(b"a=b\n")).collect::<Vec<_>>(), [Ok("a=b")]);
        let unmarked = decode_any(&wide[2..]);
        assert_eq!(lines(&unmarked).next(), Some(Err("line 1: not valid text".to_owned())));
    }

    #[test]
    fn words_that_do_nothing_here_are_refused() {
        assert_eq!(check_words("proa.autologin etcd.name=ip"), Ok(()));
        let want = "memmap: this parameter has no effect in this file; set it in the boot loader".to_owned();
        assert_eq!(check_words("proa.autologin\nmemmap=1M$1G"), Err(want));
        assert_eq!(check_words("ip=10.0.0.5::10.0.0.1:24::eth0:off:10.0.0.1"), Ok(()));
        let want = "nameserver=example: expected an IP address".to_owned();
        assert_eq!(check_words("nameserver=example"), Err(want));
        assert_eq!(check_words("a=\"b"), Err("line 1: unterminated quote".to_owned()));
    }
}
