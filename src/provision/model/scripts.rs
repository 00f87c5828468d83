//! Scripts, and the units that run them in order.

use sha2::{Digest, Sha256};

use crate::{Content, Entry, Unit, builder::Builder, encoding, shell};

const DIRECTORY: &str = "/var/lib/proa/scripts";

/// When a script runs. Variant order is execution order.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Stage {
    EveryBoot,
    Once,
    /// Once, after all others.
    Last,
}

#[derive(Clone)]
pub struct Script {
    stage: Stage,
    text: String,
}

/// Quotes a word for the shell.
pub fn quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Text that was not necessarily written for CoreOS, so that `$public_ipv4` may be its own shell variable.
pub fn content(text: &str) -> Content {
    let assigns = text.lines().any(|line| {
        let mut targets = line.split_whitespace().filter_map(|word| word.split_once('='));
        targets.any(|(name, value)| {
            crate::config::VARIABLES.iter().any(|it| it[1..] == *name && !value.contains(it))
        })
    });
    if assigns { Content::inline(text) } else { Content::template(text) }
}

impl Builder<'_> {
    /// The warnings and errors about programs that `part` of a script needs, and that no file provides.
    pub fn review_script(&self, part: &str, script: &str) -> Vec<Result<String, String>> {
        let mut missing = shell::missing_programs(part, script);
        missing.retain(|name| !self.config.files.keys().any(|path| path.ends_with(&format!("bin/{name}"))));
        missing.iter().map(|name| shell::review(name, script)).collect()
    }

    pub fn add_script(&mut self, stage: Stage, text: &str) {
        let interpreter = if text.starts_with("#!") { "" } else { "#!/bin/sh\n" };
        self.scripts.push(Script { stage, text: format!("{interpreter}{text}") });
    }

    pub fn install_scripts(&mut self) {
        let mut scripts = std::mem::take(&mut self.scripts);
        scripts.sort_by_key(|it| it.stage);
        let mut after = "network-online.target".to_owned();
        for (number, Script { stage, text }) in (1..).zip(scripts) {
            let (name, path) = (format!("user-script-{number}.service"), format!("{DIRECTORY}/{number}"));
            let mut unit = format!(
                "[Unit]\nDescription=Script {number} of the user data\nWants=network-online.target\nAfter={after}\n"
            );
            let mut service = format!(
                "\n[Service]\nType=oneshot\nEnvironment=HOME=/root\nKillMode=process\nExecStart={path}\n"
            );
            if stage != Stage::EveryBoot {
                // ExecStopPost= also runs if the script fails or reboots the machine, but not after a power failure.
                let stamp = format!("{DIRECTORY}/{}.done", encoding::hex(&Sha256::digest(&text)[..16]));
                unit += &format!("ConditionPathExists=!{stamp}\n");
                service += &format!("ExecStopPost=/bin/sh -c 'sync; touch {stamp}; sync'\n");
            }
            self.insert(&path, Entry::file(content(&text), 0o700));
            self.write(&format!("/etc/systemd/system/{name}"), &(unit + &service), 0o644);
            after = format!("network-online.target {name}");
            self.config.units.push(Unit { name, command: Some("start".to_owned()), ..Unit::default() });
        }
    }
}
