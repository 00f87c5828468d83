//! The settings of `etcd`: its flags, its environment, its file.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};

use proa_base::cmdline::{self, Word};
use proa_base::settings::{BadSetting, Settings, Source, read_file};

mod file;
mod rules;
mod table;
mod yaml;

use crate::config::{Cluster, has_member};
use crate::guests::Protected;
pub(crate) use rules::{domain, is_weak_suite, label};
pub use table::PROGRAM;

/// Why the settings of a run could not be put together.
#[derive(Debug, thiserror::Error)]
pub enum SettingsError {
    /// A flag, a variable or a key.
    #[error(transparent)]
    Setting(#[from] BadSetting),
    /// A file that cannot be read.
    #[error("cannot read {}: {source}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The system's word.
        source: io::Error,
    },
    /// The file of `--config-file` is not understood.
    #[error("{}, {source}", path.display())]
    File {
        /// The file.
        path: PathBuf,
        /// Where and why.
        source: yaml::BadFile,
    },
}

/// The settings of a run, and what is to be said of them.
#[derive(Debug)]
pub struct Settled {
    /// The settings.
    pub settings: Settings,
    /// What was passed over, in words for the log.
    pub warnings: Vec<String>,
    /// What counts beside a file, where etcd would pass it over.
    pub note: Option<String>,
    /// The same without the variables beside a file, for the case that they do not fit together.
    pub without_variables: Option<Settings>,
    /// The keys that apps and containers may not touch. They follow from other programs' settings, so the
    /// caller fills them in.
    pub protected: Protected,
}

/// Where settings come from, but the file of `--config-file`.
struct Layers<'a> {
    args: &'a [String],
    kernel: Vec<Word>,
    image_file: Vec<(String, String)>,
}

/// The settings of this run: the file of `--config-file` over flags over environment
/// over kernel command line over the image's own file. What the kernel command line
/// says is above that of `--config-file`, too.
///
/// # Errors
/// The first thing that is wrong, named.
pub fn settle_here(args: &[String], image_file: &Path) -> Result<Settled, SettingsError> {
    let image_file = match std::fs::read_to_string(image_file) {
        Ok(text) => read_file(&text),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Vec::new(),
        Err(source) => return Err(SettingsError::Read { path: image_file.to_owned(), source }),
    };
    // No /proc (a chroot): then there is no kernel command line to read.
    let kernel = cmdline::parse(&std::fs::read_to_string("/proc/cmdline").unwrap_or_default());
    let layers = Layers { args, kernel, image_file };
    let given = layers.settle(&BTreeMap::new(), &good_env)?;
    if let Some(path) = given.given("config-file") {
        return settle_by(Path::new(path), &given, &layers);
    }
    let settings = layers.settle(&BTreeMap::new(), &env)?;
    Ok(Settled {
        settings,
        warnings: Vec::new(),
        note: None,
        without_variables: None,
        protected: Protected::default(),
    })
}

impl Layers<'_> {
    fn settle(
        &self,
        first: &BTreeMap<&'static str, String>,
        env: &dyn Fn(&str) -> Option<String>,
    ) -> Result<Settings, BadSetting> {
        PROGRAM.settle_after(first, self.args, env, &self.kernel, &self.image_file)
    }
}

fn settle_by(path: &Path, given: &Settings, layers: &Layers<'_>) -> Result<Settled, SettingsError> {
    let shown = path.display();
    let text = std::fs::read_to_string(path)
        .map_err(|source| SettingsError::Read { path: path.to_owned(), source })?;
    let file::Said { settings: mut first, warnings } =
        file::parse(&text).map_err(|source| SettingsError::File { path: path.to_owned(), source })?;
    let implied = implied(&first, given, &has_member);
    first.extend(implied);
    let settings = layers.settle(&first, &good_env)?;
    let mut warnings: Vec<String> = warnings.iter().map(|warning| format!("{shown}, {warning}")).collect();
    let variables = PROGRAM.settings.iter().map(|setting| PROGRAM.variable(setting.name));
    let bad = variables.filter(|name| env(name) != good_env(name));
    let others: Vec<String> = settings.passed_over().iter().cloned().chain(bad).collect();
    if !others.is_empty() {
        warnings.push(format!("{shown} takes precedence; ignoring {}", others.join(", ")));
    }
    let beside = beside(&settings);
    let note = (!beside.is_empty())
        .then(|| format!("in addition to {shown}, these settings apply: {}", beside.join(", ")));
    let without_variables = without_variables(first, &settings, layers)?;
    Ok(Settled { settings, warnings, note, without_variables, protected: Protected::default() })
}

/// The settings of a file and the flags beside it; none if a variable asks for a guard, for who did gets that or no member.
fn without_variables(
    mut first: BTreeMap<&'static str, String>,
    settings: &Settings,
    layers: &Layers<'_>,
) -> Result<Option<Settings>, BadSetting> {
    let is_guard = |name: &&str| settings.is_on(name) && settings.source(name) == Source::Environment;
    if ["client-cert-auth", "peer-client-cert-auth"].iter().any(is_guard) {
        return Ok(None);
    }
    // Data that a variable led to are not lost from sight.
    let name = settings.given("name").unwrap_or("default");
    let dir = settings.given("data-dir").map_or_else(|| format!("{name}.etcd"), str::to_owned);
    if has_member(Path::new(&dir)) {
        first.entry("data-dir").or_insert(dir);
    }
    layers.settle(&first, &|_| None).map(Some)
}

/// Variables of etcd 2 that etcd 3 does not know, and that are still in many environments.
const GONE: [&str; 2] = ["ETCD_CA_FILE", "ETCD_PEER_CA_FILE"];

fn env(name: &str) -> Option<String> {
    std::env::var(name).ok().filter(|value| !value.is_empty() && !GONE.contains(&name))
}

/// Beside a file, etcd looks at no variable: one that is wrong must not keep a member from starting.
fn good_env(name: &str) -> Option<String> {
    let setting = PROGRAM.settings.iter().find(|setting| PROGRAM.variable(setting.name) == name);
    env(name).filter(|value| setting.is_none_or(|setting| (setting.check)(value).is_ok()))
}

/// The flags and variables that count, but the one that names the file.
fn beside(settings: &Settings) -> Vec<String> {
    let others = PROGRAM.settings.iter().map(|setting| setting.name).filter(|name| *name != "config-file");
    let spelling = |name: &str| match settings.source(name) {
        Source::Flag => Some(format!("--{name}")),
        Source::Environment => Some(PROGRAM.variable(name)),
        Source::KernelCommandLine | Source::File | Source::Default => None,
    };
    others.filter_map(spelling).collect()
}

/// The ways to find the first members, of which there can be one.
const WAYS: [&str; 6] = [
    "initial-cluster",
    "discovery",
    "discovery-srv",
    "discovery-srv-name",
    "discovery-token",
    "discovery-endpoints",
];

/// What a file means without saying it.
///
/// etcd passes over all flags and variables once there is a file, so units have some that would be wrong beside it.
/// Here they count where the file is silent; but not against what it says, nor if the store would be lost from sight.
fn implied(
    said: &BTreeMap<&'static str, String>,
    given: &Settings,
    has_member: &dyn Fn(&Path) -> bool,
) -> BTreeMap<&'static str, String> {
    let is_beside = |name: &str| {
        !said.contains_key(name) && matches!(given.source(name), Source::Flag | Source::Environment)
    };
    let mut implied = BTreeMap::new();
    if WAYS.iter().any(|way| said.contains_key(way)) {
        implied.extend(WAYS.into_iter().filter(|way| is_beside(way)).map(|way| (way, String::new())));
    }
    let cluster = said.get("initial-cluster").and_then(|text| text.parse::<Cluster>().ok());
    let is_listed = |name: &str| cluster.as_ref().is_some_and(|Cluster(members)| members.contains_key(name));
    if is_beside("name") && !is_listed(given.get("name")) && is_listed("default") {
        implied.insert("name", "default".to_owned());
    }
    let name = said.get("name").map_or("default", String::as_str);
    let of_the_file = format!("{name}.etcd");
    if is_beside("data-dir")
        && !has_member(Path::new(given.get("data-dir")))
        && has_member(Path::new(&of_the_file))
    {
        implied.insert("data-dir", of_the_file);
    }
    implied
}

#[cfg(test)]
mod tests;
