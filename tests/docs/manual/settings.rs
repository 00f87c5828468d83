//! The settings that the manual names, and the page that lists them all.

use std::fmt::Write as _;

use proa_base::{
    cmdline::{self, Word},
    machine::MACHINE,
    settings::{Program, Setting, review},
};

/// The page with all settings.
pub const PAGE: &str = "docs/settings.md";
/// What stands before the tables there.
pub const MARK: &str = "<!-- The rest of this page is generated from the code. -->\n";

/// Whose words of the kernel command line are ours, each with a heading.
const PROGRAMS: [(&str, &Program); 11] = [
    ("The machine", &MACHINE),
    ("Provisioning", &proa_provision_agent::settings::PROGRAM),
    ("The machine API: proad", &proa_admin_daemon::settings::PROGRAM),
    ("Containers", &proa_docker_model::registries::PROGRAM),
    ("The store: etcd", &proa_etcd_server::settings::PROGRAM),
    ("Units: fleetd", &proa_fleet_registry::config::PROGRAM),
    ("The service network: netd", &proa_network_daemon::config::PROGRAM),
    ("The firewall", &proa_network_daemon::firewall::settings::PROGRAM),
    ("Updates and reboots: update_engine and locksmithd", &proa_update_engine::settings::PROGRAM),
    ("The update feed", &proa_update_engine::feed::PROGRAM),
    ("The update server: omahad", &proa_update_server::config::PROGRAM),
];

/// Endings of files and names of hosts that look like keys: `etcd.service`, `docker.io`.
const NO_KEYS: &[&str] = &["conf", "io", "json", "service", "sock", "socket", "target"];

/// What is wrong with the settings in a text: a key that nobody knows, or a bad value. A value with
/// capital letters or dots in a row stands for one: `NAME`, `lan://...`.
pub fn faults(text: &str) -> Vec<String> {
    let is_name =
        |text: &str| text.contains("...") || text.chars().filter(char::is_ascii_uppercase).count() > 1;
    let mut words = cmdline::parse(&text.replace(['(', ')', '\''], " "));
    words.retain(|word| {
        let name = word.key.split_once('.').map_or("", |(_, name)| name);
        !is_name(name) && !NO_KEYS.contains(&name) && !name.contains(['/', '.'])
    });
    let programs = PROGRAMS.map(|(_, program)| program);
    // `etcd.data-dir=` names a setting and gives no value.
    let has_value =
        |word: &Word| word.value.as_deref().is_some_and(|value| !value.is_empty() && !is_name(value));
    let (full, bare): (Vec<Word>, Vec<Word>) = words.into_iter().partition(has_value);
    let unknown = review(&programs, &bare).into_iter().filter(|line| line.starts_with("unknown key"));
    unknown.chain(review(&programs, &full)).collect()
}

/// Whether a line of a file may be there: in `update.conf` keys are in capital letters.
///
/// # Errors
/// The key, if the updater has no such setting.
pub fn check_conf(line: &str) -> Result<(), String> {
    let key = line.split_once('=').map_or("", |(key, _)| key);
    let is_conf = !key.is_empty() && key.chars().all(|c| c.is_ascii_uppercase() || c == '_');
    let name = key.to_lowercase().replace('_', "-");
    let is_known = proa_update_engine::settings::PROGRAM.find(&name).is_some();
    if is_conf && !is_known { Err(format!("update.conf has no key {key}")) } else { Ok(()) }
}

/// All settings of all programs, as Markdown.
pub fn tables() -> String {
    let mut text = String::new();
    for (heading, program) in PROGRAMS {
        let Program { cmdline, env, .. } = program;
        let _ = write!(text, "\n## {heading}\n\nSet these as `{cmdline}.NAME=` on the kernel command line");
        if *cmdline != MACHINE.cmdline {
            let _ = write!(text, ", or as `{env}_NAME` in the environment");
        }
        text += ".\n\n| Name | Default | Description |\n|---|---|---|\n";
        let (unused, used): (Vec<&Setting>, Vec<&Setting>) =
            program.settings.iter().partition(|setting| setting.without_effect().is_some());
        for setting in used {
            let default = if setting.default.is_empty() { String::new() } else { code(setting.default) };
            let _ = writeln!(text, "| `{}` | {default} | {} |", setting.name, cell(setting.help));
        }
        if !unused.is_empty() {
            text += "\nThese settings are accepted for compatibility and ignored:\n\n| Name | Reason |\n|---|---|\n";
        }
        for setting in unused {
            let why = setting.without_effect().unwrap_or_default();
            let _ = writeln!(text, "| `{}` | {} |", setting.name, cell(why));
        }
    }
    text
}

fn code(text: &str) -> String {
    format!("`{text}`")
}

/// A text that ends no column. `*` would begin another script.
fn cell(text: &str) -> String {
    text.replace('|', "\\|").replace('*', "\\*").replace('<', "&lt;")
}
