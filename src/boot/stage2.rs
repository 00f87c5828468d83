//! The second stage: the release's own way from its slot to systemd.

use crate::{
    boot_partition, cluster_key,
    command_line::{command_line, hide_key},
    config_trial, console, directories,
    disks::SYS_BLOCK,
    encryption::{
        self,
        measurement::{self, Boot},
    },
    error::{StartError, cannot},
    growth,
    identity::{self, Identity},
    interface::{self, Claim, InterfaceError},
    kexec::{self, Handover},
    logs, memory,
    modules::{self, Group, Loader},
    mounts::{self, MountError, SYSROOT, in_new_root},
    network::{self, Network},
    provisioning, repair, settings, stage1, sys, sysctl, time, udev, units,
    watchdog::{self, Armed},
    wipe,
};
use proa_base::{
    cmdline::Word,
    net, nic,
    random::random,
    settings::{Program, review},
};
use proa_update_disk::{Disk, Slots};
use proa_update_model::{
    boot_record::{ATTEMPT_PATH, Attempt, BootRecord, LOGS_PATH, RECORD_PATH, Stage},
    layout,
};
use std::{
    convert::Infallible,
    fs, io,
    path::{Path, PathBuf},
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

/// How long the watchdog is fed while drivers load. A network adapter can take half a minute per port.
const DRIVER_TIMEOUT: Duration = Duration::from_secs(300);

pub fn start(known: &[&Program], began: Instant, words: &mut Vec<Word>) -> Result<Infallible, StartError> {
    *words = command_line();
    let record = read_record()?;
    let path = PathBuf::from(&record.disk);
    let disk = Disk::open_known(&path, Path::new(SYS_BLOCK))?;
    let mut slots = Slots::find(disk)?.ok_or(StartError::NoState { disk: path })?;
    // The first stage may be of an earlier release, which mended less.
    stage1::mend_and_tell(&mut slots);
    kexec::switch_if_needed(&mut slots, &record, words)?;
    let parameters = boot_partition::mount(&slots);
    if wipe::is_requested(&slots) {
        return wipe::run(&slots);
    }
    let boot = measurement::measure_parameters(&slots, record.root_hash, parameters);
    if let Err(error) = hide_key() {
        console::say(format_args!(
            "cannot hide the cluster key in the kernel command line: {}",
            console::chain(&error)
        ));
    }
    *words = command_line();
    // The first stage did not know the words of the boot partition when it armed it.
    if watchdog::wanted(words).is_none()
        && let Err(error) = watchdog::disarm()
    {
        console::say(format_args!("cannot stop the watchdog: {error}"));
    }
    review(known, words).iter().for_each(console::say);
    tell(mounts::provide_firmware());
    let mut drivers = Loader::new(&modules::slot_directory(), &[Group::Boot, Group::System], words);
    watchdog::fed(words, DRIVER_TIMEOUT, || drivers.settle());
    drivers.during(|| prepare_root(&mut slots, record, &boot, words))?;
    let argument = provisioning::systemd_argument();
    console::say(format_args!("ready after another {} ms", began.elapsed().as_millis()));
    mounts::switch_root(argument).map_err(Into::into)
}

fn prepare_root(
    slots: &mut Slots,
    record: BootRecord,
    boot: &Boot,
    words: &[Word],
) -> Result<(), StartError> {
    let handover = Handover::read();
    if handover.is_new_installation {
        tell(units::add_boot_entry(slots.disk().path()));
    }
    modules::create_static_nodes();
    network::names::apply(words, &handover.adapters);
    let waiting = Instant::now();
    // It may start and stop a network of its own.
    let state = encryption::state_device(slots, &record, boot, words)?;
    let record = BootRecord {
        is_encrypted: encryption::is_encrypted(),
        locked_s: waiting.elapsed().as_secs(),
        ..record
    };
    network::static_ip::apply(words);
    // What cannot be listed is asked for once more, which harms nobody.
    let (network, faults) = Network::read(words, &net::locals().unwrap_or_default());
    faults.iter().for_each(console::say);
    tell(units::want(words));
    tell(time::set(words, Path::new(SYSROOT)));
    tell(memory::prevent_thrashing(words));
    // Asking for an address takes longer than all the mounting.
    let claim = begin_claim(words, &network);
    repair::mount_state(&state, words).map_err(StartError::State)?;
    provisioning::schedule(words).map_err(cannot("schedule the provisioning"))?;
    growth::file_system(&state, words).map_err(StartError::State)?;
    let record = BootRecord { log: logs::keep(&in_new_root(LOGS_PATH), handover.log), ..record };
    stage1::write_record(&record)?;
    if !record.proven
        && let Err(error) = write_attempt(&record)
    {
        // A full disk says nothing about the release, and a boot that ended here would
        // have it written down as failed for the whole cluster.
        console::say(console::chain(&error));
    }

    let key_file = in_new_root(settings::value(words, "key-file"));
    if let Err(error) = cluster_key::keep(&key_file, &in_new_root("boot")) {
        console::say_for_the_log(format_args!("cannot install the cluster key: {}", console::chain(&error)));
    } else if !provisioning::is_pending() {
        encryption::remove_boot_secrets(Path::new(SYSROOT)).unwrap_or_else(console::say_for_the_log);
    }
    if let Err(error) = crate::loader::disable_prompt(Path::new(SYSROOT)) {
        console::say_for_the_log(format_args!("cannot disable the boot loader's prompt: {error}"));
    }
    let identity = identify(network.hostname())?;
    if let Identity::New(_) = identity {
        distinguish(slots);
    }
    feed_watchdog(words);
    if let Some(claim) = claim {
        tell_address(claim, identity);
    }
    if settings::is_on(words, "plain") {
        console::say("ignoring local changes outside /var (proa.plain)");
    } else if let Err(error) = mounts::open_top() {
        console::say(format_args!("only /var is writable: {}", console::chain(&error)));
    }
    directories::bind();
    tell(sysctl::size_conntrack(words));
    tell(sysctl::apply_defaults());
    tell(udev::mark_boot_disk(slots.disk().path()));
    check_config_trial();
    tell(udev::start_early_if_needed());
    tell(network.start(Path::new(SYSROOT)));
    Ok(())
}

fn check_config_trial() {
    match config_trial::check_boot(Path::new(SYSROOT)) {
        Ok(false) => {}
        Ok(true) => {
            console::say_for_the_log("the new settings were not confirmed; rebooting with the previous ones");
            console::say(format_args!("cannot reboot: {}", sys::reboot(sys::RebootCommand::Restart)));
        }
        Err(error) => console::say_for_the_log(format_args!("unconfirmed settings: {error}")),
    }
}

/// The first stage's record, with what only the release knows of itself.
fn read_record() -> Result<BootRecord, StartError> {
    let text = fs::read_to_string(RECORD_PATH).map_err(StartError::NoRecord)?;
    let record: BootRecord =
        serde_json::from_str(&text).map_err(|error| StartError::NoRecord(io::Error::other(error)))?;
    let release = fs::read_to_string(in_new_root("usr/lib/os-release")).unwrap_or_default();
    let version = release.lines().find_map(|line| line.strip_prefix("IMAGE_VERSION="));
    Ok(BootRecord { version: version.unwrap_or_default().trim_matches('"').to_owned(), ..record })
}

/// A machine starts without what could not be prepared.
pub fn tell(done: Result<(), MountError>) {
    if let Err(error) = done {
        console::say(console::chain(&error));
    }
}

type Claiming = JoinHandle<Result<Claim, InterfaceError>>;

pub fn begin_claim(words: &[Word], others: &network::Network) -> Option<Claiming> {
    if let Err(error) = interface::loopback() {
        console::say(console::chain(&error));
    }
    let network: net::Network = settings::value(words, "network").parse().ok()?;
    let name = nic::resolve(settings::value(words, "interface"), &nic::list()).to_owned();
    if others.has(&name) {
        return None;
    }
    Some(thread::spawn(move || Claim::begin(&name, network)))
}

pub fn tell_address(claim: Claiming, identity: Identity) {
    let claim = claim.join().expect("the thread has no panic of its own, and one would end this process");
    match claim.and_then(|claim| claim.finish(identity.id())) {
        Ok(line) => console::say(line),
        Err(error) => {
            console::say(format_args!("no address on the cluster network: {}", console::chain(&error)))
        }
    }
}

/// Gives a disk that the image was just written to GUIDs of its own: by them the firmware
/// says which disk it has started, and a stick has the same image. Later somebody may have
/// told the firmware to start what has these.
fn distinguish(slots: &mut Slots) {
    if slots.boot_partition().is_none_or(|partition| partition.guid != layout::IMAGE_BOOT_GUID) {
        return;
    }
    let random = random().map_err(cannot("generate GUIDs"));
    let renewed = random.and_then(|random| Ok(slots.renew_guids(u128::from_be_bytes(random))?));
    if let Err(error) = renewed {
        console::say(format_args!("cannot assign new GUIDs to the partitions: {}", console::chain(&error)));
    }
}

/// Leaves word that this slot came as far as this, for whoever boots after it.
fn write_attempt(record: &BootRecord) -> Result<(), MountError> {
    let attempt = Attempt {
        version: record.version.clone(),
        root_hash: record.root_hash,
        slot: record.slot,
        stage: Stage::Init,
        detail: "the state partition is mounted".to_owned(),
        unix_ms: stage1::unix_ms(),
    };
    let text = serde_json::to_string(&attempt).expect("plain data has a JSON form");
    let file = in_new_root(ATTEMPT_PATH);
    // The machine may hang the next moment.
    let written = proa_base::file::replace(&file, text.as_bytes());
    mounts::told(written, "write", &file)
}

/// Gives the machine its id and its name.
fn identify(hostname: Option<&str>) -> Result<Identity, StartError> {
    let folder = PathBuf::from(format!("{SYSROOT}/var/lib/proa"));
    proa_base::safe_defaults::adopt_if_new(Path::new(SYSROOT)).map_err(cannot("mark the machine as new"))?;
    let identity = identity::read_or_make(&folder, random)?;
    mounts::cover(&identity::path(&folder), Path::new(&format!("{SYSROOT}/etc/machine-id")))?;
    let name = hostname.map_or_else(|| identity.id().hostname(), str::to_owned);
    sys::set_hostname(&name).map_err(|source| StartError::System { action: "set the host name", source })?;
    let new = match identity {
        Identity::New(_) => " (first boot)",
        Identity::Kept(_) => "",
    };
    console::say(format_args!("machine {}, {name}{new}", identity.id()));
    Ok(identity)
}

/// Tells systemd to feed the watchdog that the first stage has armed, and for how long the device
/// can wait: systemd has it wait for what it is told, or not at all.
fn feed_watchdog(words: &[Word]) {
    let Some((device, wanted_s)) = watchdog::wanted(words) else { return };
    // What is set last stays.
    let going_down = watchdog::arm(&device, watchdog::GOING_DOWN_S);
    let running = watchdog::arm(&device, wanted_s);
    if let Ok(Armed { seconds, is_as_wanted: false }) = running {
        let device = device.display();
        console::say(format_args!(
            "proa.watchdog={wanted_s}: {device} does not support this timeout; using {seconds} s"
        ));
    }
    let going_down_s = going_down.map_or(watchdog::GOING_DOWN_S, |armed| armed.seconds);
    let running_s = running.map_or(wanted_s, |armed| armed.seconds);
    let text = watchdog::systemd_configuration(&device, running_s, going_down_s);
    tell(mounts::write(Path::new("/run/systemd/system.conf.d/10-watchdog.conf"), &text));
}
