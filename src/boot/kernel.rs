//! Kernel images and command lines. See also [`crate::kexec`].

use proa_base::cmdline::{self, Word};
use proa_update_model::boot_record::Refusal;
use std::{
    fs::{self, File},
    io,
    os::unix::fs::FileExt,
    path::Path,
};

/// The word of the command line by which a kernel that we start is told its slot.
pub const SLOT_WORD: &str = "proa.slot";

/// Where the initramfs that we make has the refusals of the stage before.
pub const REFUSALS: &str = "refusals.json";

/// The release of the running kernel.
pub fn running() -> String {
    fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default().trim().to_owned()
}

/// The release of the kernel in a bzImage: what `uname -r` says while it runs.
///
/// # Errors
/// When the file is no bzImage.
///
/// Source: the kernel's "The Linux/x86 Boot Protocol", `header` and
/// `kernel_version`.
pub fn release_of(image: &File) -> io::Result<String> {
    const MAGIC_AT: u64 = 0x202;
    const VERSION_AT: u64 = 0x20e;
    const VERSION_BASE: u64 = 0x200;
    let not_one = || io::Error::new(io::ErrorKind::InvalidData, "not a bzImage");
    let mut magic = [0; 4];
    image.read_exact_at(&mut magic, MAGIC_AT)?;
    if &magic != b"HdrS" {
        return Err(not_one());
    }
    let mut pointer = [0; 2];
    image.read_exact_at(&mut pointer, VERSION_AT)?;
    let mut text = [0; 128];
    image.read_exact_at(&mut text, VERSION_BASE + u64::from(u16::from_le_bytes(pointer)))?;
    let text = text.split(|byte| *byte == 0 || *byte == b' ').next().unwrap_or_default();
    String::from_utf8(text.to_vec()).map_err(|_| not_one())
}

/// The word by which a kernel stops feeding a watchdog that it finds running, unless
/// `/init` takes it over within this many seconds.
///
/// A sound one may be late: for `ip=` it waits for a carrier (120 s) and for DHCP (up to
/// 92 s), both twice, and then `/init` waits for disks ([`crate::disks::DISK_WAIT`]).
/// That makes 444 s; the rest is for slow machines.
pub const TAKE_OVER: (&str, &str) = ("watchdog.open_timeout", "600");

/// The command line for the slot's kernel: ours, and `words` in place of those that
/// have the same key.
pub fn command_line(ours: &str, words: &[(&str, &str)]) -> String {
    let is_replaced = |word: &Word| words.iter().any(|(key, _)| key.replace('_', "-") == word.key);
    // First, because `--` or an unterminated quote would hide them.
    let added: String = words.iter().map(|(key, value)| format!("{key}={value} ")).collect();
    added + &cmdline::partition(ours.trim(), is_replaced).0
}

/// What the stage before this kernel could not start; nothing when there was none.
pub fn refusals_before() -> Vec<Refusal> {
    let text = fs::read(Path::new("/").join(REFUSALS)).unwrap_or_default();
    serde_json::from_slice(&text).unwrap_or_default()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn what_the_next_kernel_is_told_stands_once_and_first() {
        let line = command_line(
            "console=ttyS0  proa.slot=old proa.slots x=\"a  b\" -- single\n",
            &[(SLOT_WORD, "new"), ("a", "b")],
        );
        assert_eq!(line, "proa.slot=new a=b console=ttyS0 proa.slots x=\"a  b\" -- single");
    }

    #[test]
    fn only_a_bzimage_has_a_release() {
        let mut image = vec![0; 4096];
        image[0x202..0x206].copy_from_slice(b"HdrS");
        image[0x20e..0x210].copy_from_slice(&0x300u16.to_le_bytes());
        image[0x500..0x510].copy_from_slice(b"6.12.9-proa-1 (a");
        let file = tempfile::tempfile().unwrap();
        file.write_all_at(&image, 0).unwrap();
        assert_eq!(release_of(&file).unwrap(), "6.12.9-proa-1");
        file.write_all_at(b"hdrs", 0x202).unwrap();
        assert_eq!(release_of(&file).unwrap_err().to_string(), "not a bzImage");
    }
}
