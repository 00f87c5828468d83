//! The parameters of kernel modules and of fsck, which `/init` and modprobe read from `cmdline.txt`.

use proa_base::cmdline::Word;

/// The parameter that keeps modules from loading. All its occurrences count.
pub const BLACKLIST: &str = "modprobe.blacklist";
const MODULES: &str = include_str!("../../buildroot/modules.txt");
/// Without these, a machine would not start, and so could not revert the change.
const REQUIRED_MODULES: [&str; 3] = ["autofs4", "ext4", "overlay"];
/// Source: systemd-fsck(8).
const FSCK: [(&str, &[&str]); 2] =
    [("fsck.mode", &["auto", "force", "skip"]), ("fsck.repair", &["yes", "preen", "no"])];

#[derive(Clone, Copy, PartialEq, Eq)]
enum LoadTime {
    BeforeBootPartition,
    AfterBootPartition,
}

/// `None` if the image does not list the module.
fn load_time(module: &str) -> Option<LoadTime> {
    let mut time = LoadTime::BeforeBootPartition;
    for name in MODULES.lines().filter(|line| !line.starts_with('#')).flat_map(str::split_whitespace) {
        if name == "[system]" {
            time = LoadTime::AfterBootPartition;
        } else if name.trim_start_matches('+') == module {
            return Some(time);
        }
    }
    None
}

/// The image's modules that a parameter configures or blacklists.
pub fn modules(word: &Word) -> Vec<String> {
    let names = match word.key.split_once('.') {
        _ if word.key == BLACKLIST => word.value.as_deref().unwrap_or_default(),
        Some((module, option)) if !option.is_empty() => module,
        _ => "",
    };
    names.split(',').map(|name| name.replace('-', "_")).filter(|name| load_time(name).is_some()).collect()
}

/// Validates a parameter, or returns `None` if it belongs neither to a module nor to fsck.
pub(crate) fn check(word: &Word) -> Option<Result<(), String>> {
    let (key, value) = (word.key.as_str(), word.value.as_deref().unwrap_or_default());
    if let Some((_, values)) = FSCK.iter().find(|(name, _)| *name == key) {
        let error = || format!("bad value {value:?} for {key}: expected {}", values.join(", "));
        return Some(values.contains(&value).then_some(()).ok_or_else(error));
    }
    if key == BLACKLIST && value.is_empty() {
        return Some(Err(format!("{key} requires a value: expected {key}=MODULE,MODULE")));
    }
    let check_module = |module: &String| {
        if load_time(module) == Some(LoadTime::BeforeBootPartition) {
            Err(format!(
                "the module {module} loads before cmdline.txt is read; configure it in the boot loader"
            ))
        } else if key == BLACKLIST && REQUIRED_MODULES.contains(&module.as_str()) {
            Err(format!("cannot blacklist the module {module}: the machine does not start without it"))
        } else {
            Ok(())
        }
    };
    let modules = modules(word);
    (key == BLACKLIST || !modules.is_empty()).then(|| modules.iter().try_for_each(check_module))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn check_text(text: &str) -> Option<Result<(), String>> {
        check(&proa_base::cmdline::parse(text)[0])
    }

    #[test]
    fn parameters_that_take_effect_from_the_boot_partition_are_accepted() {
        for text in [
            "nf_conntrack.hashsize=4096",
            "virtio-net.napi_tx",
            "bonding.max_bonds=0",
            "modprobe.blacklist=e1000,nouveau",
            "fsck.mode=force",
            "fsck.repair=preen",
        ] {
            assert_eq!(check_text(text), Some(Ok(())), "{text}");
        }
    }

    #[test]
    fn parameters_that_would_have_no_effect_or_prevent_the_boot_are_refused() {
        for (text, want) in [
            ("softdog.soft_margin=5", "softdog loads before"),
            ("usb-storage.quirks=1:2:u", "usb_storage loads before"),
            ("modprobe.blacklist=e1000,ahci", "ahci loads before"),
            ("modprobe.blacklist=overlay", "does not start"),
            ("modprobe.blacklist", "requires a value"),
            ("fsck.mode=always", "expected auto, force, skip"),
        ] {
            let result = check_text(text).and_then(Result::err);
            assert!(result.as_ref().is_some_and(|error| error.contains(want)), "{text}: {result:?}");
        }
    }

    #[test]
    fn other_parameters_are_left_to_the_caller() {
        for text in ["mitigations=off", "e1000", "e1000.", "nouveau.modeset=0", "fsck.mdoe=force"] {
            assert_eq!(check_text(text), None, "{text}");
        }
    }
}
