//! The commands that the manual has people type.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::{Command as Process, Stdio},
};

/// Programs of others that the manual calls, on a machine or on the computer that builds.
const OTHERS: &[&str] = &[
    "apt",
    "base64",
    "cargo",
    "cat",
    "cd",
    "cp",
    "cryptsetup",
    "curl",
    "date",
    "dd",
    "df",
    "echo",
    "export",
    "fg",
    "head",
    "hwclock",
    "install",
    "ip",
    "journalctl",
    "jq",
    "kill",
    "make",
    "man",
    "mkdir",
    "mkfs.ext4",
    "mkfs.xfs",
    "mount",
    "mv",
    "openssl",
    "printf",
    "proa-release",
    "python3",
    "restic",
    "rm",
    "scp",
    "ssh",
    "sudo",
    "systemctl",
    "tar",
    "umount",
    "vi",
    "zstd",
];

/// What `proa` does by no other name.
const ITS_OWN: &[&str] = &["--install-links", "cluster"];

/// Of these the help is another program's, which is in the image alone.
const WITHOUT_HELP: &[&str] = &["docker"];

/// One command with its words.
pub struct Command {
    variables: Vec<(String, String)>,
    words: Vec<String>,
}

/// What programs say of themselves, by what was asked.
#[derive(Default)]
pub struct Help(BTreeMap<Vec<String>, String>);

impl Help {
    fn of(&mut self, program: &str, words: &[String], variables: &[(String, String)]) -> &str {
        let mut question = vec![program.to_owned()];
        question.extend_from_slice(words);
        question.extend(variables.iter().map(|(name, value)| format!("{name}={value}")));
        self.0.entry(question).or_insert_with(|| {
            let mut process = Process::new(proa_test_support::etcd::proa());
            process.arg(program).args(words).arg("--help").env_clear().envs(variables.iter().cloned());
            let output = process.stdin(Stdio::null()).output().expect("the binary starts");
            String::from_utf8_lossy(&output.stdout).into_owned()
        })
    }
}

/// The commands of one line, which `|`, `;`, `&` and `&&` part. A remark ends the line.
pub fn split(line: &str) -> Vec<Command> {
    let mut commands = vec![Vec::new()];
    let (mut word, mut quote, mut is_word) = (String::new(), None, false);
    for c in line.chars().chain([' ']) {
        match (c, quote) {
            (c, Some(mark)) if c == mark => quote = None,
            (c, Some(_)) => word.push(c),
            ('"' | '\'', None) => (quote, is_word) = (Some(c), true),
            (' ' | '|' | ';' | '&', None) => {
                if is_word {
                    commands.last_mut().expect("there is one").push(std::mem::take(&mut word));
                    is_word = false;
                }
                if c != ' ' {
                    commands.push(Vec::new());
                }
            }
            ('#', None) if !is_word => break,
            (c, None) => {
                word.push(c);
                is_word = true;
            }
        }
    }
    commands.into_iter().filter_map(Command::new).collect()
}

/// The name and the value of a variable that is set before a command.
fn variable(word: &str) -> Option<(String, String)> {
    let (name, value) = word.split_once('=')?;
    let is_name =
        !name.is_empty() && name.chars().all(|c| c.is_ascii_uppercase() || c.is_ascii_digit() || c == '_');
    is_name.then(|| (name.to_owned(), value.to_owned()))
}

impl Command {
    fn new(words: Vec<String>) -> Option<Self> {
        let variables: Vec<_> = words.iter().map_while(|word| variable(word)).collect();
        let mut words: Vec<String> = words.into_iter().skip(variables.len()).collect();
        if words.first().is_some_and(|first| first == "proa" || first == "sudo") && words.len() > 1 {
            words.remove(0);
        }
        (!words.is_empty()).then_some(Self { variables, words })
    }

    /// Whether the program is known, and has the command and the flags that follow. `ours` are the
    /// names of the binary. Of a text that `is_line` is not, only commands of ours are looked at.
    ///
    /// # Errors
    /// What there is not.
    pub fn check(&self, ours: &BTreeSet<&str>, is_line: bool, help: &mut Help) -> Result<(), String> {
        let (program, words) = self.words.split_first().expect("it has words");
        if !ours.contains(program.as_str()) {
            let is_known = !is_line || [OTHERS, ITS_OWN].concat().contains(&program.as_str());
            return if is_known { Ok(()) } else { Err(format!("no program is called {program}")) };
        }
        if WITHOUT_HELP.contains(&program.as_str()) {
            return Ok(());
        }
        let is_flag = |word: &&String| word.starts_with('-') && word.len() > 1;
        let top = help.of(program, &[], &self.variables).to_owned();
        // The values of flags may stand before the command.
        let plain: Vec<String> = words.iter().filter(|word| !is_flag(word)).cloned().collect();
        let at = plain.iter().position(|word| has_word(&top, word)).unwrap_or(0);
        let has_commands = !matches!(program.as_str(), "coreos-setup-environment" | "proa-install" | "etcd");
        if let Some(first) = words.first().filter(|word| has_commands && !is_flag(word))
            && !has_word(&top, first)
        {
            return Err(format!("{program} has no command {first}"));
        }
        // A command may have up to three words (`etcd grpc-proxy start`), and each its own help.
        let mut known = top;
        for count in 1..=plain[at..].len().min(3) {
            known += help.of(program, &plain[at..at + count], &self.variables);
        }
        for flag in words.iter().filter(is_flag) {
            let name = flag.split('=').next().unwrap_or(flag);
            // Every program has `--version`, and a long flag may be written with one dash.
            if name != "--version" && !has_word(&known, name) && !has_word(&known, &format!("-{name}")) {
                return Err(format!("{program} has no flag {name}"));
            }
        }
        Ok(())
    }
}

/// Whether a text has this very word, and not only a longer one.
fn has_word(text: &str, word: &str) -> bool {
    let is_part = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_');
    text.split(|c: char| !is_part(c)).any(|found| found == word)
}
