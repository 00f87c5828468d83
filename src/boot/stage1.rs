//! The first stage: from the kernel to the program in the chosen slot.

use crate::{
    command_line::{command_line, put_over_command_line},
    console,
    disks::{self, device},
    encryption::measurement,
    error::{StartError, cannot},
    kernel, mapper,
    modules::{Group, INITRAMFS_DIRECTORY, Loader},
    mounts::{self, RUN_FOLDER, SYSROOT, in_new_root},
    sys, unattended, watchdog,
};
use proa_base::cmdline::{self, Word};
use proa_update_disk::Slots;
use proa_update_model::{
    boot_record::{BootRecord, RECORD_PATH, Refusal},
    layout,
    slots::Boot,
};
use std::{
    convert::Infallible,
    fs,
    path::Path,
    time::{Duration, Instant, SystemTime, UNIX_EPOCH},
};

/// The argument that makes a program the second stage.
pub const SECOND_STAGE: &str = "--stage2";

/// How long a slot may take to be read before the watchdog ends it. A disk tries for minutes to
/// read a bad sector; then the other slot has its turn, which a restart would not give it.
const READ_LIMIT: Duration = Duration::from_secs(600);

/// Words of the command line that QEMU hands in beside the kernel's own.
const FW_CFG: &str = "/sys/firmware/qemu_fw_cfg/by_name/opt/proa/cmdline/raw";

/// The one program of a slot, as seen from this stage.
const PROGRAM: &str = "usr/bin/proa";

/// The device-mapper's name for the slot that runs.
const MAPPED: &str = "slot";

pub fn start(began: Instant, words: &mut Vec<Word>) -> Result<Infallible, StartError> {
    mounts::early()?;
    open_console();
    let drivers = |group, words: &[Word]| Loader::new(Path::new(INITRAMFS_DIRECTORY), &[group], words);
    drivers(Group::Early, &command_line()).settle();
    add_words_of_qemu();
    *words = command_line();

    // The kernel before this one may have chosen the slot and spent its try.
    let chosen = cmdline::last(words, kernel::SLOT_WORD);
    if chosen.is_some() {
        // Some drivers stop a running watchdog when they load.
        watchdog::arm_for_kexec(words);
    }
    let disks = drivers(Group::Boot, words).during(|| find_or_install(words))?;
    // A machine without a watchdog boots all the same.
    if let Some((device, seconds)) = watchdog::wanted(words) {
        watchdog::arm_or_report(&device, seconds);
    }
    let mut why = Vec::new();
    for mut slots in disks {
        mend_and_tell(&mut slots);
        let boots = match chosen {
            Some(chosen) => {
                let index = slots.index_of_identity(chosen).into_iter();
                index.map(|index| Boot { index, write: None }).collect()
            }
            None => slots.boots(),
        };
        start_one_of(&mut slots, &boots, words, began);
        let disk = slots.disk().path().display();
        why.extend(slots.explain().iter().map(|line| format!("{disk}: {line}")));
    }
    Err(StartError::NoSlot { why })
}

/// The disks with Proa. An installation starts only after slow controllers have had their time.
fn find_or_install(words: &[Word]) -> Result<Vec<Slots>, StartError> {
    let found = disks::wait(words);
    let may_install = found.is_err()
        && [kernel::SLOT_WORD, "proa.disk"].iter().all(|key| cmdline::last(words, key).is_none());
    if may_install && unattended::run().map_err(|error| StartError::Unattended(console::chain(&*error)))? {
        return disks::wait(words);
    }
    found
}

/// The console may be one that the kernel could not open for us.
fn open_console() {
    let console = fs::OpenOptions::new().read(true).write(true).open("/dev/console");
    if let Ok(console) = console {
        // A failure leaves what the kernel opened, and nowhere to tell it.
        let _ = sys::become_stdio(&console);
    }
}

/// Puts QEMU's words behind the kernel's command line.
fn add_words_of_qemu() {
    let Ok(more) = fs::read_to_string(FW_CFG) else { return };
    if let Err(error) = put_over_command_line(|line| format!("{line} {}", more.trim())) {
        console::say(format_args!("cannot read fw_cfg opt/proa/cmdline: {}", console::chain(&error)));
    }
}

/// Mends a damaged copy of the table if there is one. A disk that cannot be
/// written still boots a proven slot, so this only tells.
pub fn mend_and_tell(slots: &mut Slots) {
    let Some(damage) = slots.damage() else { return };
    match slots.mend() {
        Ok(()) => console::say(format_args!("{damage}: repaired")),
        Err(error) => console::say(format_args!("{damage}: cannot repair it: {}", console::chain(&error))),
    }
}

/// Starts the first of these slots that starts; returns when none does.
fn start_one_of(slots: &mut Slots, boots: &[Boot], words: &[Word], began: Instant) {
    let mut refusals = kernel::refusals_before();
    for (place, boot) in boots.iter().enumerate() {
        let Err(error) = mount_slot(slots, boot).and_then(|record| {
            // With nothing to fall back to, a slot that is rotten in part is the best there is.
            if place + 1 < boots.len() {
                watchdog::fed(words, READ_LIMIT, mounts::read_slot)?;
            }
            match cmdline::last(words, kernel::SLOT_WORD) {
                None => measurement::measure_slot(&record.root_hash),
                Some(_) => measurement::verify_slot(&record.root_hash),
            }
            become_slot(&BootRecord { refusals: refusals.clone(), ..record }, began)
        });
        let why = console::chain(&error);
        console::say_for_the_log(format_args!("cannot boot {}: {why}", slots.name(boot.index)));
        refusals.push(Refusal { slot: slots.partition(boot.index).number, why });
        leave_slot();
    }
}

/// Spends the slot's try and mounts it; says what it is.
fn mount_slot(slots: &mut Slots, boot: &Boot) -> Result<BootRecord, StartError> {
    let proven = slots.flags(boot.index).successful();
    slots.spend(boot)?;
    let partition = slots.partition(boot.index);
    let device = device(slots.disk(), partition.number, partition.first_lba)?;
    let superblock = slots.superblock(boot.index)?;
    let checked = mapper::number_of(&device)
        .and_then(|number| mapper::make(MAPPED, &superblock.dm_table(&number, &[])))
        .map_err(cannot("set up dm-verity for the slot"))?;
    mounts::slot(&checked, layout::SLOT_FILE_SYSTEM)?;
    let name = slots.name(boot.index);
    console::say(format_args!("{name} on {}: {}", device.display(), slots.flags(boot.index)));
    Ok(BootRecord {
        disk: slots.disk().path().display().to_string(),
        slot: partition.number,
        letter: layout::slot_letter(boot.index),
        version: String::new(),
        root_hash: superblock.root_hash,
        proven,
        kernel: kernel::running(),
        booted_unix_ms: unix_ms(),
        log: None,
        refusals: Vec::new(),
        is_encrypted: false,
        locked_s: 0,
    })
}

/// Goes on as the program of the mounted slot; returns only on failure.
fn become_slot(record: &BootRecord, began: Instant) -> Result<Infallible, StartError> {
    write_record(record)?;
    console::say(format_args!("slot started after {} ms", began.elapsed().as_millis()));
    Err(StartError::System {
        action: "start the slot's /usr/bin/proa",
        source: sys::become_program(&in_new_root(PROGRAM), &["init", SECOND_STAGE]),
    })
}

/// Takes back what [`mount_slot`] did, as far as it came.
fn leave_slot() {
    // Where nothing was mounted or made there is nothing to take back.
    let _ = sys::unmount(Path::new(SYSROOT));
    let _ = mapper::remove(MAPPED);
}

/// Milliseconds since 1970; 0 with a clock that is before that.
pub fn unix_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// Writes down what was started, for the second stage and the updater.
pub fn write_record(record: &BootRecord) -> Result<(), StartError> {
    let text = serde_json::to_string(record).expect("plain data has a JSON form");
    fs::create_dir_all(RUN_FOLDER)
        .and_then(|()| fs::write(RECORD_PATH, text))
        .map_err(cannot("write the boot record"))
}
