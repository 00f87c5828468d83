//! What `docker run` starts, and whether its unit waits for the end of that.

use super::{Folder, Unit, path_in_registry};
use std::collections::BTreeSet;

/// The options that have no value behind them. Letters may stand together.
const SWITCHES: &[&str] =
    &["--detach", "--init", "--interactive", "--privileged", "--publish-all", "--read-only"];
const MORE_SWITCHES: &[&str] = &["--rm", "--tty", "-privileged", "-rm"];
const LETTERS: &str = "ditP";

/// One `docker run`: the image, the program in it if the unit names one, and whether nobody waits.
#[derive(Debug, PartialEq, Eq)]
pub struct Run<'a> {
    pub image: &'a str,
    pub program: Option<&'a str>,
    pub is_detached: bool,
}

impl<'a> Run<'a> {
    /// Reads the words behind `docker run`.
    fn read(arguments: &'a str) -> Option<Self> {
        let end = |c: char| "\"'`;)&|".contains(c);
        let mut words = arguments.split_whitespace();
        let mut is_detached = false;
        let image = loop {
            let word = words.next()?;
            let Some(letters) = word.strip_prefix('-') else { break word };
            let is_letters = letters.chars().all(|letter| LETTERS.contains(letter));
            is_detached |= word.starts_with("--detach") || is_letters && letters.contains('d');
            let is_switch = SWITCHES.contains(&word) || MORE_SWITCHES.contains(&word);
            if !is_switch && !word.contains('=') && !is_letters {
                words.next()?;
            }
        };
        let program =
            if image.ends_with(end) { None } else { words.next().map(|word| word.trim_matches(end)) };
        Some(Self {
            image: image.trim_matches(end),
            program: program.filter(|word| !word.is_empty()),
            is_detached,
        })
    }
}

impl Unit {
    /// The containers that the values of `keys` start.
    pub(super) fn runs<'a>(&'a self, keys: &'a [&str]) -> impl Iterator<Item = Run<'a>> {
        self.values(keys).flat_map(|line| line.split("docker run ").skip(1)).filter_map(Run::read)
    }

    /// The programs that `docker exec` starts beside what a container runs.
    fn entering_programs(&self) -> impl Iterator<Item = &str> {
        let lines = self.values(&["ExecStartPre", "ExecStartPost"]);
        let calls = lines.flat_map(|line| line.split("docker exec ").skip(1));
        calls.filter_map(Run::read).filter_map(|run| run.program)
    }

    /// The containers whose end this unit waits for before it goes on.
    fn awaited_runs(&self) -> impl Iterator<Item = Run<'_>> {
        let is_oneshot = self.values(&["Type"]).any(|kind| kind == "oneshot");
        let keys: &[&str] = if is_oneshot {
            &["ExecStartPre", "ExecStart", "ExecStartPost"]
        } else {
            &["ExecStartPre", "ExecStartPost"]
        };
        let arguments =
            self.values(keys).filter_map(|line| line.split_once("docker run ")).map(|pair| pair.1);
        arguments.filter(|text| !text.contains("-d ")).filter_map(Run::read)
    }
}

impl Folder {
    /// Images, by their paths in a registry, whose containers have to end for a unit to go on.
    pub fn ending_images(&self) -> BTreeSet<String> {
        let runs = self.units.iter().flat_map(Unit::awaited_runs);
        runs.filter(|run| run.program.is_none() && !run.image.starts_with('$'))
            .map(|run| path_in_registry(run.image))
            .collect()
    }

    /// Programs in images that have to end for a unit to go on.
    pub fn ending_programs(&self) -> BTreeSet<String> {
        let is_name = |name: &&str| name.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c));
        let runs = self.units.iter().flat_map(Unit::awaited_runs);
        let programs =
            runs.filter_map(|run| run.program).chain(self.units.iter().flat_map(Unit::entering_programs));
        programs.filter(|name| !name.starts_with('-')).filter(is_name).map(str::to_owned).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn image_and_program_stand_behind_the_options() {
        #[rustfmt::skip]
        let cases = [
            ("--rm redis:3",                                        "redis:3", None, false),
            ("-ti --name=a -v /a:/b --rm a/b /bin/true\"",          "a/b", Some("/bin/true"), false),
            ("-privileged -name x -P quay.io/a/b:${TAG} topics.sh --create", "quay.io/a/b:${TAG}", Some("topics.sh"), false),
            ("-td --name x busybox; echo done",                     "busybox", None, true),
        ];
        for (text, image, program, is_detached) in cases {
            assert_eq!(Run::read(text), Some(Run { image, program, is_detached }), "{text}");
        }
    }
}
