//! The configuration of the BIOS boot loader on an installed disk.

use std::{fs, io, path::Path};

use proa_config::change::File;

use crate::config_trial::write_file;

const CONFIGURATION: &str = "/boot/syslinux/syslinux.cfg";
/// The settings that disable SYSLINUX's prompt, at which `proa.autologin` gives a root shell.
const NO_PROMPT: [(&str, &str); 2] = [("NOESCAPE", "1"), ("ALLOWOPTIONS", "0")];

/// Disables the prompt on a disk that an earlier release has installed. Updates do not replace the boot loader.
///
/// # Errors
/// The boot partition cannot be read or written.
pub fn disable_prompt(root: &Path) -> io::Result<()> {
    let old = match fs::read(root.join(&CONFIGURATION[1..])) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(()),
        read => read?,
    };
    match missing_lines(&String::from_utf8_lossy(&old)) {
        lines if lines.is_empty() => Ok(()),
        lines => write_file(root, CONFIGURATION, Some(&File::new([lines.as_bytes(), &old].concat(), 0o600))),
    }
}

/// The kernel parameters in the configuration below `root`. The UEFI boot program has those of the image.
pub fn parameters(root: &Path) -> String {
    let text = fs::read(root.join(&CONFIGURATION[1..])).unwrap_or_default();
    let text = String::from_utf8_lossy(&text);
    let lines = text.lines().filter_map(|line| line.trim().split_once(char::is_whitespace));
    Vec::from_iter(lines.filter(|(name, _)| name.eq_ignore_ascii_case("APPEND")).map(|(_, rest)| rest))
        .join(" ")
}

/// The lines of [`NO_PROMPT`] for which the operator has chosen no value.
fn missing_lines(configuration: &str) -> String {
    let keywords = Vec::from_iter(configuration.lines().filter_map(|line| line.split_whitespace().next()));
    let missing =
        NO_PROMPT.iter().filter(|(name, _)| !keywords.iter().any(|it| it.eq_ignore_ascii_case(name)));
    missing.map(|(name, value)| format!("{name} {value}\n")).collect()
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;

    #[test]
    fn the_prompt_is_disabled_once_and_an_operators_choice_stays() {
        let root = tempfile::tempdir().unwrap();
        disable_prompt(root.path()).unwrap();
        let path = root.path().join(&CONFIGURATION[1..]);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        for (old, added) in [
            ("DEFAULT proa\r\nAPPEND a NOESCAPE\r\n", "NOESCAPE 1\nALLOWOPTIONS 0\n"),
            ("noescape 0\n allowoptions 1\nDEFAULT proa\n", ""),
        ] {
            fs::write(&path, old).unwrap();
            for _ in 0..2 {
                disable_prompt(root.path()).unwrap();
                assert_eq!(fs::read_to_string(&path).unwrap(), format!("{added}{old}"));
            }
        }
    }
}
