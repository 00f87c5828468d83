//! Units of the slot that not every machine starts.

use crate::{
    mounts::{MountError, told},
    settings,
};
use proa_base::{
    cmdline::Word,
    settings::checks::{FALSE, TRUE},
};
use std::{collections::BTreeSet, fs, os::unix::fs::symlink, path::Path};

/// What systemd starts besides what the slot's own folder of this name says.
pub const WANTS: &str = "/run/systemd/system/multi-user.target.wants";

/// Where a machine has consoles by itself: a screen, and a first serial port.
const CONSOLES: [&str; 2] = ["tty1", "ttyS0"];

/// What the kernel writes to, by `console=`: `tty0 ttyS1`.
const ACTIVE: &str = "/sys/class/tty/console/active";

/// Where shells are to be, by what `proa.autologin` says: on every console, or on one.
fn consoles<'a>(wanted: &'a str, active: &'a str) -> BTreeSet<&'a str> {
    match wanted {
        all if TRUE.contains(&all) => {
            // `tty0` is the screen that is looked at, which is the first one.
            let active = active.split_whitespace().map(|name| if name == "tty0" { "tty1" } else { name });
            active.chain(CONSOLES).collect()
        }
        none if FALSE.contains(&none) => BTreeSet::new(),
        one => BTreeSet::from([one]),
    }
}

/// Has systemd start what the command line asks for: shells, and who sets the clock.
///
/// # Errors
/// When the links for it cannot be made.
pub fn want(words: &[Word]) -> Result<(), MountError> {
    let active = fs::read_to_string(ACTIVE).unwrap_or_default();
    let mut consoles = consoles(settings::value(words, "autologin"), &active).into_iter();
    consoles.try_for_each(|console| add_instance("console-shell", console))?;
    if FALSE.contains(&settings::value(words, "ntp")) { Ok(()) } else { add("systemd-timesyncd.service") }
}

/// Has systemd start one unit of the slot.
///
/// # Errors
/// When the link for it cannot be made.
pub fn add(unit: &str) -> Result<(), MountError> {
    link(WANTS, unit, unit)
}

/// Starts a unit of the slot with `sysinit.target`.
pub(crate) fn add_early(unit: &str) -> Result<(), MountError> {
    link("/run/systemd/system/sysinit.target.wants", unit, unit)
}

/// Has systemd start a unit that is made of a template.
///
/// # Errors
/// When the link for it cannot be made.
pub fn add_instance(template: &str, instance: &str) -> Result<(), MountError> {
    link(WANTS, &format!("{template}@.service"), &format!("{template}@{instance}.service"))
}

/// Schedules the creation of a UEFI boot entry for a newly installed disk.
pub fn add_boot_entry(disk: &Path) -> Result<(), MountError> {
    add_instance("boot-entry", &disk.file_name().unwrap_or_default().to_string_lossy())
}

/// Whether [`add_boot_entry`] has run under this kernel.
pub fn has_boot_entry(disk: &Path) -> bool {
    let name = disk.file_name().unwrap_or_default().display();
    Path::new(WANTS).join(format!("boot-entry@{name}.service")).is_symlink()
}

fn link(wants: &str, file: &str, unit: &str) -> Result<(), MountError> {
    let folder = Path::new(wants);
    told(fs::create_dir_all(folder), "create", folder)?;
    let link = folder.join(unit);
    told(symlink(format!("/usr/lib/systemd/system/{file}"), &link), "create", &link)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shells_are_where_the_consoles_are() {
        #[rustfmt::skip]
        let cases = [
            ("true",  "tty0 ttyS0", "tty1 ttyS0"),
            ("1",     "tty0 ttyS1", "tty1 ttyS0 ttyS1"),
            ("true",  "",           "tty1 ttyS0"),
            ("ttyS2", "tty0 ttyS1", "ttyS2"),
            ("false", "tty0",       ""),
        ];
        for (wanted, active, want) in cases {
            let found: Vec<&str> = consoles(wanted, active).into_iter().collect();
            assert_eq!(found.join(" "), want, "{wanted} {active}");
        }
    }
}
