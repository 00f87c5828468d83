//! The machine's unauthenticated ports, according to its parameters, configuration files and units.

use proa_admin_model::config::words;
use proa_base::cmdline::{self, Word};
use proa_base::exposure::{self, Permission};
use proa_base::settings::{Program, Settings, Source};
use proa_etcd_server::settings::PROGRAM as STORE;
use proa_machine_api::{Code, Error, Result};
use proa_machine_host::system::read;

use crate::{daemon::Daemon, effective};

/// The settings that are not kernel parameters: those of files, which are weaker, and those of the store's unit.
async fn other_settings(daemon: &Daemon) -> [Vec<Word>; 2] {
    let select = |program: &Program, settings: &Settings, sources: &[Source]| {
        let given = program.settings.iter().filter(|it| sources.contains(&settings.source(it.name)));
        let word = |name| Word {
            key: format!("{}.{name}", program.cmdline),
            value: Some(settings.get(name).into()),
        };
        Vec::from_iter(given.map(|it| word(it.name)))
    };
    let programs = daemon.programs.iter().filter(|it| ["etcd", "fleet"].contains(&it.cmdline));
    let files =
        programs.filter_map(|it| Some(select(it, &effective::from_file(daemon, it)?.0, &[Source::File])));
    let files = files.flatten().collect();
    let unit = effective::overrides(&STORE)
        .await
        .map(|it| select(&STORE, &it, &[Source::Flag, Source::Environment]));
    [files, unit.unwrap_or_default()]
}

/// A message for each port that the current settings leave unauthenticated.
pub async fn ports(daemon: &Daemon) -> Vec<String> {
    let [files, units] = other_settings(daemon).await;
    let all = [files, cmdline::parse(&read("/proc/cmdline")), units].concat();
    exposure::of_parameters(&all, daemon.key_file.exists())
}

/// Refuses a new text of `cmdline.txt` that opens a port without permission.
pub async fn check_change(daemon: &Daemon, old: &str, new: &str, loader: &[Word]) -> Result {
    let [files, units] = other_settings(daemon).await;
    let [old, new] = [old, new].map(|text| [&files[..], &words(text), loader, &units].concat());
    exposure::check_change(&old, &new, daemon.key_file.exists(), Permission::stored())
        .map_err(|error| Error::new(Code::Invalid, error))
}

/// Whether a machine without a cluster key may accept anybody.
pub fn is_open_without_key(daemon: &Daemon) -> bool {
    let has_own_ca = daemon.etcd().is_ok_and(|etcd| etcd.given("trusted-ca-file").is_some());
    match Permission::current() {
        Permission::Chosen => true,
        Permission::Inherited => {
            !has_own_ca || !exposure::of_parameters(&cmdline::parse(&read("/proc/cmdline")), false).is_empty()
        }
        Permission::Denied => false,
    }
}
