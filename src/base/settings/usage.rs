//! Settings as what a program takes.

use super::{BadSetting, Program, Setting};
use crate::{
    near,
    usage::{Flag, Usage},
};

impl Program {
    /// What a program takes whose flags are these settings.
    pub fn usage(&self, name: &'static str, about: &'static str) -> Usage {
        let flag = |setting: &Setting| Flag {
            name: setting.name,
            letter: None,
            takes: (!setting.switch).then_some(""),
            help: setting.help,
            default: setting.default,
        };
        let places = format!(
            "Flags can also be set in the environment, as {}_NAME, or on the kernel command \
             line, as {}.name=VALUE.",
            self.env, self.cmdline
        );
        let flags = self.settings.iter().map(flag).collect();
        Usage { flags, notes: vec![places], ..Usage::new(name, about) }
    }

    /// Why a flag or a key of a file was refused that there is not.
    pub(super) fn unknown(&self, place: &'static str, spelling: String) -> BadSetting {
        let dashes = if spelling.starts_with('-') { "--" } else { "" };
        let known: Vec<String> =
            self.settings.iter().map(|setting| format!("{dashes}{}", setting.name)).collect();
        let otherwise = format!("run '{} --help' for usage", self.name);
        let hint = near::hint(&spelling.replace('_', "-"), known.iter().map(String::as_str), &otherwise);
        BadSetting::Unknown { place, spelling, hint }
    }
}
