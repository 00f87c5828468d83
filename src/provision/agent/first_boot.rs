//! The first boot: fetches and applies the user data, and then starts the rest of the system.
//!
//! Nothing is written until everything has been downloaded and checked. The configuration is then saved as a
//! job, and the next boot repeats that after a power cut: each step is idempotent. The store and fleetd do not
//! start while the marker exists, because unread user data may hold a cluster key.
//!
//! Only the agent runs at first, with the network and udev if it needs them. Every unit therefore sees the final
//! configuration, without a reboot.

use std::path::Path;
use std::time::Duration;

use proa_base::exposure::{self, Permission};
use proa_base::{cmdline::last, machine::key_file, settings::Program};
use proa_boot::provisioning::{APPLIED, PENDING, Source, detect, is_enabled, keep_state};
use proa_boot::reconfigure;
use proa_config::{change::File, change::words, redact::redact};
use proa_provision_model::{Config, Loaded};
use serde::{Deserialize, Serialize};

use crate::network::Network;
use crate::plan::{self, parameters};
use crate::record::{ERROR_FILE, Record, is_pending};
use crate::settings::PROGRAM;
use crate::source::{self, Document, Includes};
use crate::system::{self, About, command_line, read_text, say, systemctl, wait_for};
use crate::{Result, download, encryption, firewall, instance, rescue, storage};

const JOB_FILE: &str = "/var/lib/proa/provision/job.json";
const UNIT: &str = "provision.service";
const NOT_PENDING: &str = "this machine is not waiting for user data";
const MAX_RETRY_INTERVAL: Duration = Duration::from_secs(30);

#[derive(Serialize, Deserialize)]
struct Job {
    config: Config,
    record: Record,
}

/// Provisions the machine, retrying until that succeeds or is skipped, and continues the boot.
///
/// # Errors
/// systemd refuses to continue the boot.
pub fn run(programs: &[&Program]) -> Result {
    let (mut network, mut interval, mut has_failed) = (Network::new(), Duration::from_secs(1), false);
    if !is_pending() && systemctl(&["is-active", "multi-user.target"]).is_ok() {
        return Err(NOT_PENDING.into());
    }
    loop {
        if !is_pending() || (!is_enabled(&command_line()) && skip().is_ok()) {
            rescue::keep_cluster_key().unwrap_or_else(say);
            stop_other_units().unwrap_or_else(say);
            break;
        }
        let mut documents = Vec::new();
        let Err(error) = attempt(programs, &mut network, &mut documents) else { break };
        // The next attempt reads the sources again, which the operator may have corrected.
        system::remove(JOB_FILE).and(system::save(ERROR_FILE, &redact(&error))).unwrap_or_else(say);
        say(format!("failed: {error}"));
        rescue::open(&documents, programs, &mut network);
        if !std::mem::replace(&mut has_failed, true) {
            say("retrying; the store stays stopped. Correct the user data, or run `proa-provision skip`");
            start_default_target()?;
        }
        wait_for(interval, || (!is_pending()).then_some(()));
        interval = MAX_RETRY_INTERVAL.min(2 * interval);
    }
    system::remove(ERROR_FILE).and(system::remove(JOB_FILE)).unwrap_or_else(say);
    rescue::close().unwrap_or_else(say);
    keep_state().unwrap_or_else(say);
    activate(&mut network).unwrap_or_else(say);
    encryption::finish().unwrap_or_else(say);
    systemctl(&["daemon-reload"])?;
    start_default_target()
}

/// Lets the machine start without the user data that it has not applied.
///
/// # Errors
/// It is not waiting for any, or the disk would stay unencrypted or without a recovery key.
pub fn skip() -> Result {
    if !is_pending() {
        return Err(NOT_PENDING.into());
    }
    encryption::check_skip(rescue::has_cluster_key())?;
    system::remove(PENDING).inspect(|()| say("skipped the user data"))
}

/// Whatever has run so far has seen the old configuration, and must start again.
fn stop_other_units() -> Result {
    systemctl(&["isolate", UNIT])?;
    // The command waits only for the unit that it names.
    let is_idle =
        || system::run(&["systemctl", "list-jobs", "--no-legend"]).ok().filter(|it| !it.contains(" stop "));
    wait_for(Duration::from_secs(120), is_idle).map(drop).ok_or("timed out waiting for units to stop".into())
}

fn activate(network: &mut Network) -> Result {
    proa_boot::reload_words().about("cannot load the new parameters")?;
    network.flush()?;
    reconfigure::run(&command_line(), Path::new("/")).about("cannot configure the network")?;
    reconfigure::hostname().about("cannot set the host name from /etc/hostname")
}

fn start_default_target() -> Result {
    let words = command_line();
    let target = last(&words, "systemd.unit").filter(|unit| *unit != UNIT).unwrap_or("default.target");
    systemctl(&["--no-block", "start", "--", target])
}

/// Collects what it reads in `documents`, even if it fails.
fn attempt(programs: &[&Program], network: &mut Network, documents: &mut Vec<Document>) -> Result {
    say("reading the user data");
    let job = system::load(JOB_FILE)?.map_or_else(|| fetch(programs, network, documents), Ok)?;
    let mut config = job.config.clone();
    if download::has_remote_files(&config) {
        network.start(&config)?;
        download::inline_files(&mut config, max_download_bytes())?;
    }
    parameters::change(&config).validate(programs)?;
    let encrypts = encryption::adapt(&mut config)?;
    let (text, key) = (parameters::text(&config)?, plan::new_key(&config)?);
    check_exposure(&config, &text, key.is_some() || key_file().exists())?;
    let disk_keys = encrypts.then(|| encryption::prepare(&config, key.as_ref())).transpose()?;
    plan::files(&config, Path::new("/"))?;
    storage::check(&config.storage)?;

    keep_state().about("cannot write to /var")?;
    system::save(JOB_FILE, &job)?;
    storage::apply(&config.storage, disk_keys.as_ref())?;
    let mounts = storage::mount(&config.storage)?;
    say("writing the configuration");
    let mut plan = plan::files(&config, Path::new("/"))?;
    let mut record =
        Record { files: plan.files.keys().cloned().collect(), storage: config.storage.clone(), ..job.record };
    record.warnings.extend(plan.warnings.into_iter().chain(parameters::overridden(&config)));
    record.warnings.extend(parameters::deferred(&config));
    if text != read_text(parameters::FILE) {
        plan.files.insert(parameters::FILE.into(), Some(File::new(text, 0o600)));
    }
    plan::write(&plan.files)?;
    drop(mounts);
    if let Some(keys) = key {
        proa_base::file::replace_secret(&key_file(), keys.render().as_bytes())
            .about("cannot save the cluster key")?;
        say(format!("this machine belongs to cluster {}", keys.names()));
    }
    commit(&record)
}

/// Refuses unauthenticated ports without permission. `text` is the new `cmdline.txt`.
fn check_exposure(config: &Config, text: &str, has_key: bool) -> Result {
    let all = config.with_store_files([words(text), words(&read_text(proa_boot::LOADER_FILE))].concat());
    Permission::stored().with(&all).check(&exposure::of_parameters(&all, has_key))
}

fn commit(record: &Record) -> Result {
    rescue::remove_ssh_keys()?;
    system::save(APPLIED, record)?;
    stop_other_units().unwrap_or_else(say);
    system::sync();
    system::remove(PENDING)?;
    record.warnings.iter().for_each(|warning| say(format!("warning: {warning}")));
    if !key_file().exists() {
        say(exposure::NO_KEY);
    }
    say(if record.sources.is_empty() {
        "no user data".into()
    } else {
        format!("applied {}", record.sources.join(", "))
    });
    Ok(())
}

/// A quarter of the memory: downloads are held there twice until they are written.
fn max_download_bytes() -> usize {
    let total_kib =
        read_text("/proc/meminfo").split_whitespace().nth(1).and_then(|it| it.parse::<usize>().ok());
    total_kib.unwrap_or(256 << 10) * 1024 / 4
}

fn fetch(programs: &[&Program], network: &mut Network, documents: &mut Vec<Document>) -> Result<Job> {
    proa_boot::reload_words().about("cannot read the parameters")?;
    let settings = PROGRAM.settle_here(&[], &[]).about("invalid setting")?;
    let (metadata_url, sources) = (settings.get("metadata-url"), detect(&command_line(), "/boot".as_ref()));
    if sources.is_empty() {
        return Err("the source of the user data has disappeared".into());
    }
    let Fetched { urls, loaded } = read_all(&sources, metadata_url, programs, network, documents)?;
    let Loaded { mut config, warnings, addresses, instance_id, .. } = loaded;
    let cloud = sources.iter().find_map(source::cloud_name);
    if cloud.is_some() {
        network.wait_for_adapter(&config)?;
    }
    if config.needs_addresses() {
        network.substitute(&mut config, &addresses)?;
    }
    let mut record = Record {
        sources: documents.iter().map(|it| it.name.clone()).collect(),
        warnings: warnings.iter().map(ToString::to_string).collect(),
        parameters: config.parameters.clone(),
        files: Vec::new(),
        addresses,
        separates_addresses: true,
        instance_id,
        system_uuid: instance::system_uuid(),
        storage: config.storage.clone(),
        has_key: config.key.is_some(),
        cloud: cloud.map(str::to_owned),
        metadata_services: cloud.map(|it| firewall::metadata_services(it, metadata_url)).unwrap_or_default(),
        servers: Vec::new(),
        has_guestinfo: sources.contains(&Source::Platform("vmware".into())),
    };
    for url in &urls {
        record.servers.extend(download::resolve(url)?);
        if record.has_key && firewall::socket_address(url).is_none() {
            record.warnings.push(format!(
                "containers can read {} if its server's address changes; delete the file or rotate the cluster key",
                download::request(url).name()
            ));
        }
    }
    Ok(Job { config, record })
}

struct Fetched {
    /// The URLs that the firewall protects.
    urls: Vec<String>,
    loaded: Loaded,
}

/// Reads the sources in order. Each download uses the network that the earlier sources describe.
fn read_all(
    sources: &[Source],
    metadata_url: &str,
    programs: &[&Program],
    network: &mut Network,
    documents: &mut Vec<Document>,
) -> Result<Fetched> {
    let has_drive = sources.iter().any(|it| matches!(it, Source::Drive(..)));
    let is_replaced = |source: &Source| match source {
        Source::Platform(name) if name == "nocloud" => sources.len() > 1,
        Source::Platform(name) => has_drive && ["openstack", "digitalocean"].contains(&name.as_str()),
        _ => false,
    };
    let is_retry = network.is_usable();
    for source in sources.iter().filter(|it| !is_replaced(it)) {
        if source::cloud_name(source).or(source::url(source)).is_some() {
            // Restarting the network would interrupt an operator who has logged in.
            if is_retry && let Ok(found) = source::read(source, metadata_url) {
                documents.extend(found);
                continue;
            }
            network.start(&source::load(documents, programs, Includes::Skip)?.config)?;
        }
        if source::cloud_name(source) == Some("digitalocean") {
            network.add_link_local()?;
        }
        documents.extend(source::read(source, metadata_url)?);
    }
    let mut loaded = source::load(documents, programs, Includes::Skip)?;
    let mut urls: Vec<String> = sources.iter().filter_map(source::url).map(str::to_owned).collect();
    if loaded.incomplete {
        network.start(&loaded.config)?;
        let (own_key, mut included) = (loaded.config.key, Vec::new());
        loaded = source::load(documents, programs, Includes::Track(&mut included))?;
        // Otherwise they are often public servers, which containers may need.
        if loaded.config.key != own_key {
            urls.append(&mut included);
        }
    }
    Ok(Fetched { urls, loaded })
}
