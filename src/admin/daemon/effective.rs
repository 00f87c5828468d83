//! The value and source of each setting.

use std::collections::{BTreeMap, BTreeSet};

use proa_admin_model::config::{Change, DEFAULT, Entry};
use proa_base::cmdline;
use proa_base::settings::{Program, Settings, Source, read_file};
use proa_machine_api::Result;
use proa_machine_host::system::{load, probe, read, systemctl};
use proa_provision_agent::record::{Record, failure, notice};

use crate::{config::MANAGED_FILES, daemon::Daemon};

const USER_DATA: &str = "user data";

/// The settings that a running daemon has from the flags and environment of its unit.
pub async fn overrides(program: &Program) -> Option<Settings> {
    let unit = program.name.replace('_', "-");
    proa_admin_model::logs::DAEMONS.contains(&unit.as_str()).then_some(())?;
    let pid = probe(systemctl(&format!("show --value --property=MainPID {unit}"))).await.ok()?;
    let [arguments, environment] =
        ["cmdline", "environ"].map(|file| std::fs::read_to_string(format!("/proc/{}/{file}", pid.trim())));
    let (arguments, environment) = (arguments.ok()?, environment.ok()?);
    let flags: Vec<String> =
        arguments.split_terminator('\0').skip_while(|it| !it.starts_with('-')).map(Into::into).collect();
    let variables: BTreeMap<&str, &str> =
        environment.split('\0').filter_map(|pair| pair.split_once('=')).collect();
    program.settle(&flags, &|name| variables.get(name).map(|value| (*value).to_owned()), &[], &[]).ok()
}

/// A program's settings with those from its configuration file, and that file's name.
pub fn from_file(daemon: &Daemon, program: &Program) -> Option<(Settings, String)> {
    let fleet_file = proa_fleet_registry::config::CONFIG_FILE;
    Some(match program.cmdline {
        "etcd" => daemon
            .etcd()
            .ok()
            .map(|it| (it.clone(), it.given("config-file").unwrap_or(crate::daemon::ETCD_FILE).into()))?,
        "fleet" => {
            (program.settle(&[], &|_| None, &[], &read_file(&read(fleet_file))).ok()?, fleet_file.into())
        }
        "update" => (proa_update_engine::settings::settle(&[], []).ok()?.0, "update.conf".into()),
        _ => return None,
    })
}

pub async fn entries(daemon: &Daemon) -> Result<Vec<Entry>> {
    let [words, loader] = ["/proc/cmdline", proa_boot::LOADER_FILE].map(|path| cmdline::parse(&read(path)));
    let record = Record::load();
    let provisioned = Change { set: record.parameters, ..Change::default() }.words();
    let parameter = |word: &cmdline::Word| Entry {
        name: word.key.clone(),
        value: word.value.clone().unwrap_or("true".into()),
        source: if loader.contains(word) {
            "boot loader"
        } else if provisioned.contains(word) {
            USER_DATA
        } else {
            "cmdline.txt"
        }
        .into(),
    };
    let mut entries = Vec::new();
    for program in daemon.programs {
        let (unit, file) = (overrides(program).await, from_file(daemon, program));
        for setting in program.settings {
            let name = format!("{}.{}", program.cmdline, setting.name);
            let entry =
                |value: &str, source: String| Entry { name: name.clone(), value: value.into(), source };
            let unit = unit.as_ref().filter(|it| it.source(setting.name) != Source::Default);
            let file = file.as_ref().filter(|(it, _)| it.source(setting.name) == Source::File);
            entries.push(match (unit, words.iter().rfind(|word| word.key == name), file) {
                (Some(it), ..) => entry(it.get(setting.name), format!("unit {}", it.source(setting.name))),
                (_, Some(word), _) => parameter(word),
                (.., Some((it, path))) => entry(it.get(setting.name), path.clone()),
                (None, None, None) => entry(setting.default, DEFAULT.into()),
            });
        }
    }
    let known: BTreeSet<String> = entries.iter().map(|entry| entry.name.clone()).collect();
    entries.extend(words.iter().filter(|word| !known.contains(&word.key)).map(parameter));
    let warnings = notice().into_iter().chain(record.warnings).collect();
    let outcome = [("error", Vec::from_iter(failure())), ("source", record.sources), ("warning", warnings)];
    for (kind, values) in outcome {
        let entry = |value| Entry { name: format!("user-data.{kind}"), value, source: "first boot".into() };
        entries.extend(values.into_iter().map(entry));
    }
    let changed =
        load::<Vec<String>>(MANAGED_FILES).unwrap_or_default().into_iter().map(|it| (it, "proactl config"));
    let remaining = record.files.into_iter().filter(|path| std::fs::symlink_metadata(path).is_ok());
    for (name, source) in remaining.map(|it| (it, USER_DATA)).chain(changed).collect::<BTreeMap<_, _>>() {
        let value = std::fs::metadata(&name).map_or("missing".into(), |file| format!("{} bytes", file.len()));
        entries.push(Entry { name, value, source: source.into() });
    }
    Ok(entries)
}
