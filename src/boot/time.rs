//! The clock's servers and the time zone that the command line names.

use crate::{
    mounts::{MountError, told, write},
    settings,
};
use proa_base::{
    cmdline::Word,
    settings::checks::{FALSE, TRUE},
};
use std::{fs, os::unix::fs::symlink, path::Path};

/// What systemd-timesyncd reads beside its own file.
pub const SERVERS: &str = "/run/systemd/timesyncd.conf.d/cmdline.conf";

/// Where the image's `/etc/localtime` leads.
pub const LOCAL: &str = "/run/localtime";

/// Where the zones are.
const ZONES: &str = "/usr/share/zoneinfo";

const UNSET: &str = "Etc/UTC";

/// Writes down what `proa.ntp=` and `proa.timezone=` say.
///
/// # Errors
/// When a file cannot be written, or there is no such zone.
pub fn set(words: &[Word], root: &Path) -> Result<(), MountError> {
    let zone = settings::value(words, "timezone");
    let zone = Path::new(ZONES).join(if zone.is_empty() { UNSET } else { zone });
    let found = fs::metadata(root.join(zone.strip_prefix("/").unwrap_or(&zone)));
    let target = if found.is_ok() { zone.clone() } else { Path::new(ZONES).join(UNSET) };
    told(symlink(target, LOCAL), "create", Path::new(LOCAL))?;
    if let Some(text) = servers(settings::value(words, "ntp")) {
        write(Path::new(SERVERS), &text)?;
    }
    told(found.map(drop), "find the time zone", &zone)
}

/// The file for these time servers, if there are any: `true` asks for the usual ones.
fn servers(value: &str) -> Option<String> {
    let names_some = !value.is_empty() && !TRUE.contains(&value) && !FALSE.contains(&value);
    names_some.then(|| format!("[Time]\nNTP={}\n", value.replace(',', " ")))
}

#[cfg(test)]
mod tests {
    use super::servers;

    #[test]
    fn only_names_are_time_servers() {
        let two = "[Time]\nNTP=10.0.0.1 time.example\n".to_owned();
        let cases = [("", None), ("true", None), ("false", None), ("10.0.0.1,time.example", Some(two))];
        for (value, want) in cases {
            assert_eq!(servers(value), want, "{value}");
        }
    }
}
