//! omahactl's command line.

use std::path::PathBuf;

use argh::{ArgsInfo, EarlyExit, FromArgs};
use proa_base::flags;
use proa_update_model::omaha::PROA_APP;

/// Publish OS releases and control their rollout.
#[derive(FromArgs, ArgsInfo, Debug)]
pub struct Omahactl {
    /// URL of omahad's API (default: $OMAHACTL_ENDPOINT or http://127.0.0.1:8001)
    #[argh(option)]
    pub endpoint: Option<String>,
    /// CA bundle used to verify an https endpoint (default: $OMAHACTL_CACERT or the system's CAs)
    #[argh(option)]
    pub cacert: Option<PathBuf>,
    /// identity file for an authenticated cluster (default: $PROA_IDENTITY or ~/.config/proa/identity)
    #[argh(option)]
    pub identity: Option<String>,
    /// application ID (default: $OMAHACTL_APP or Proa's ID)
    #[argh(option)]
    pub app: Option<String>,
    /// print the version
    #[argh(switch)]
    pub version: bool,
    #[argh(subcommand)]
    pub command: Option<Command>,
}

/// What to do about what.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand)]
pub enum Command {
    /// See [`Release`].
    Release(Release),
    /// See [`Channel`].
    Channel(Channel),
    /// See [`Group`].
    Group(Group),
    /// See [`Instance`].
    Instance(Instance),
    /// See [`FailedVersions`].
    Failed(FailedVersions),
}

/// Manage releases.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "release")]
pub struct Release {
    /// signed release metadata (release.json) that lists the payloads
    #[argh(option)]
    pub metadata: Option<PathBuf>,
    /// version of a payload that has no metadata
    #[argh(option)]
    pub version: Option<String>,
    /// base URL where the payloads are hosted; they are then not uploaded to omahad
    #[argh(option)]
    pub codebase: Option<String>,
    /// omit the header line
    #[argh(switch)]
    pub no_legend: bool,
    /// print JSON instead of a table
    #[argh(switch)]
    pub json: bool,
    /// the subcommand and its arguments
    #[argh(positional)]
    pub words: Vec<String>,
}

/// Manage channels. A channel points to one release.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "channel")]
pub struct Channel {
    /// omit the header line
    #[argh(switch)]
    pub no_legend: bool,
    /// print JSON instead of a table
    #[argh(switch)]
    pub json: bool,
    /// the subcommand and its arguments
    #[argh(positional)]
    pub words: Vec<String>,
}

/// Manage update groups and their rollouts.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "group")]
pub struct Group {
    /// omit the header line
    #[argh(switch)]
    pub no_legend: bool,
    /// print JSON instead of a table
    #[argh(switch)]
    pub json: bool,
    /// the subcommand and its arguments
    #[argh(positional)]
    pub words: Vec<String>,
}

/// Inspect the machines that check for updates.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "instance")]
pub struct Instance {
    /// omit the header line
    #[argh(switch)]
    pub no_legend: bool,
    /// print JSON instead of a table
    #[argh(switch)]
    pub json: bool,
    /// the subcommand and its arguments
    #[argh(positional)]
    pub words: Vec<String>,
}

/// Manage failed versions, which are no longer offered.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "failed")]
pub struct FailedVersions {
    /// omit the header line
    #[argh(switch)]
    pub no_legend: bool,
    /// print JSON instead of a table
    #[argh(switch)]
    pub json: bool,
    /// the subcommand and its arguments
    #[argh(positional)]
    pub words: Vec<String>,
}

/// Flags without a value, of all commands.
const SWITCHES: [&str; 4] = ["version", "no-legend", "json", "help"];

/// Reads a command line.
///
/// # Errors
/// What to print in place of doing anything, and whether that is a failure.
pub fn parse(args: &[String], env: &dyn Fn(&str) -> Option<String>) -> Result<Omahactl, EarlyExit> {
    let words = flags::normalise(args, &SWITCHES);
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let words = match words.as_slice() {
        ["help", command] => vec![*command, "--help"],
        ["help"] | ["-h" | "--h"] | [] => vec!["--help"],
        words => words.to_vec(),
    };
    let mut parsed = Omahactl::from_args(&["omahactl"], &words)?;
    let from_env = |name: &str| env(name).filter(|value| !value.is_empty());
    parsed.endpoint = parsed.endpoint.or_else(|| from_env("OMAHACTL_ENDPOINT"));
    parsed.cacert = parsed.cacert.or_else(|| from_env("OMAHACTL_CACERT").map(PathBuf::from));
    parsed.app = parsed.app.or_else(|| from_env("OMAHACTL_APP")).or_else(|| Some(PROA_APP.to_owned()));
    Ok(parsed)
}
