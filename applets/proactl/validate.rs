//! `proactl config validate`.

use std::io::Read;

use argh::{ArgsInfo, FromArgs};
use proa_machine_api::{About, Result};
use proa_machine_client::say;

use proa_admin_model::config::Change;
#[cfg(feature = "machine")]
use proa_admin_model::config::render;
use proa_base::exposure::{self, Permission};
use proa_base::text::printable;
use proa_provision_model::{Config, Loaded, Loader, MAX_INPUT_BYTES, Remote};

use super::output;

/// Check a cloud-config or Ignition file, and list the keys that have no effect. This needs no machine and
/// downloads nothing.
#[derive(FromArgs, ArgsInfo)]
#[argh(subcommand, name = "validate")]
pub struct Validate {
    /// user-data, meta-data or network-config (default: from the file's name, or user-data)
    #[argh(option, long = "type", arg_name = "type", from_str_fn(input))]
    input: Option<Input>,
    /// fail if there are warnings
    #[argh(switch)]
    strict: bool,
    /// print the machine configuration as JSON, including its secrets
    #[argh(switch)]
    json: bool,
    /// the file, or /dev/stdin
    #[argh(positional)]
    file: String,
}

#[derive(Clone, Copy)]
enum Input {
    User,
    Meta,
    Network,
}

fn input(name: &str) -> std::result::Result<Input, String> {
    match name.replace('_', "-").as_str() {
        "user-data" => Ok(Input::User),
        "meta-data" => Ok(Input::Meta),
        "network-config" | "network-data" => Ok(Input::Network),
        _ => Err("expected user-data, meta-data or network-config".to_owned()),
    }
}

impl Validate {
    pub fn run(self) -> Result {
        let (name, mut bytes) = (self.file.as_str(), Vec::new());
        std::fs::File::open(name)
            .about(name)?
            .take(MAX_INPUT_BYTES as u64 + 1)
            .read_to_end(&mut bytes)
            .about(name)?;
        if bytes.trim_ascii().is_empty() {
            return Err(format!("{name}: the file is empty").into());
        }
        let by_name = std::path::Path::new(name).file_stem().and_then(|stem| input(stem.to_str()?).ok());
        let loaded = load(name, &bytes, self.input.or(by_name).unwrap_or(Input::User))?;
        if let Err(error) = check_exposure(&loaded.config) {
            // The key may come from the boot partition or the firmware.
            if self.strict {
                return Err(format!("{name}: {error}").into());
            }
            eprintln!("warning: {name}: unless the machine gets a cluster key in another way, {error}");
        }
        if self.strict && !loaded.warnings.is_empty() {
            return Err(format!("{name}: --strict allows no warnings").into());
        }
        if self.json {
            return output::json(&loaded.config);
        }
        say(format!("{} is valid: {}", printable(name), summary(&loaded.config)));
        for line in loaded.config.storage.erasures() {
            say(printable(&line));
        }
        Ok(())
    }
}

/// Checks user data and prints its warnings.
pub fn check_user_data(path: &std::path::Path, bytes: &[u8]) -> Result {
    load(&path.to_string_lossy(), bytes, Input::User).map(drop)
}

/// Translates user data, without its remote parts.
pub fn translate(name: &str, bytes: &[u8]) -> Result<Config> {
    parse(name, bytes, Input::User).map(|it| it.config)
}

fn parse(name: &str, bytes: &[u8], input: Input) -> Result<Loaded> {
    let mut offline = |_: &Remote| Ok(None);
    let mut loader = Loader::new(&crate::KNOWN[..], &mut offline);
    let result = match input {
        Input::User => loader.user_data(name, bytes),
        Input::Meta => loader.meta_data(name, bytes),
        Input::Network => loader.network_config(name, bytes),
    };
    result.map_err(|error| error.to_string())?;
    Ok(loader.finish())
}

fn load(name: &str, bytes: &[u8], input: Input) -> Result<Loaded> {
    let loaded = parse(name, bytes, input)?;
    check_network_parameters(&loaded.config).map_err(|error| format!("{name}: {error}"))?;
    if loaded.config.key.is_some() && !loaded.incomplete {
        check_exposure(&loaded.config).map_err(|error| format!("{name}: {error}"))?;
    }
    loaded.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    Ok(loaded)
}

/// Checks the ports of a new machine that has only this configuration.
fn check_exposure(config: &Config) -> std::result::Result<(), String> {
    let words =
        config.with_store_files(Change { set: config.parameters.clone(), ..Change::default() }.words());
    Permission::Denied.with(&words).check(&exposure::of_parameters(&words, config.key.is_some()))
}

/// The syntax of `ip=` and related parameters is known only to `/init`.
#[cfg(feature = "machine")]
fn check_network_parameters(config: &Config) -> std::result::Result<(), String> {
    let words = Change { set: config.parameters.clone(), ..Change::default() }.words();
    proa_boot::check_words(&words.iter().map(render).collect::<Vec<_>>().join("\n"))
}

#[cfg(not(feature = "machine"))]
fn check_network_parameters(config: &Config) -> std::result::Result<(), String> {
    if !config.parameters.is_empty() {
        eprintln!(
            "note: the client-only build checks the names of settings, but not their values; proactl config apply --dry-run does"
        );
    }
    Ok(())
}

fn summary(config: &Config) -> String {
    let counts = [
        (config.key.iter().count(), "cluster key"),
        (config.parameters.len() + config.removed_parameters.len(), "parameter"),
        (config.users.len(), "user"),
        (config.groups.len(), "group"),
        (config.files.len(), "file"),
        (config.units.len(), "unit"),
        (config.storage.disks.len(), "disk"),
        (config.storage.filesystems.len(), "file system"),
    ];
    let parts: Vec<String> = counts
        .iter()
        .filter(|(count, _)| *count > 0)
        .map(|(count, noun)| format!("{count} {noun}{}", if *count == 1 { "" } else { "s" }))
        .collect();
    if parts.is_empty() { "it configures nothing by itself".to_owned() } else { parts.join(", ") }
}
