//! `slotctl`: show and change which slot boots next.
//!
//! Thin by rule: what flags mean and how they get on the disk is in
//! `proa-update-model` and `proa-update-disk`.

use argh::{ArgsInfo, EarlyExit, FromArgs};
use proa_base::{flags, usage::Usage};
use proa_update_disk::{Disk, DiskError, SlotError, Slots, disk, seal};
use proa_update_model::{
    boot_record::{BootRecord, RECORD_PATH},
    layout,
    slots::{Change, NIBBLE_MAX, SlotFlags, choose},
};
use serde_json::{Value, json};
use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::ExitCode,
};

use crate::Applet;

/// This applet's row.
pub const APPLET: Applet = Applet { name: "slotctl", link: "/usr/bin/slotctl", main, usage };

const SYS_BLOCK: &str = "/sys/class/block";

/// Digits of a root hash that a table shows: 48 bits tell any two releases apart.
const HASH_DIGITS: usize = 12;

/// Show and change which slot boots next.
#[derive(FromArgs, ArgsInfo, Debug)]
struct Slotctl {
    /// disk or disk image that contains the slots (default: the boot disk)
    #[argh(option)]
    disk: Option<PathBuf>,
    #[argh(subcommand)]
    command: Command,
}

#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand)]
enum Command {
    Show(Show),
    Set(Set),
    Good(Good),
}

/// List the slots, their contents and which one boots next.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "show")]
struct Show {
    /// print a JSON array
    #[argh(switch)]
    json: bool,
}

/// Change the boot flags of a slot.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "set")]
struct Set {
    /// slot letter or partition number
    #[argh(positional)]
    slot: String,
    /// boot priority from 0 to 15; a slot with priority 0 never boots
    #[argh(option, from_str_fn(nibble))]
    priority: Option<u8>,
    /// remaining boot attempts, from 0 to 15
    #[argh(option, from_str_fn(nibble))]
    tries: Option<u8>,
    /// whether the slot has booted successfully
    #[argh(option, arg_name = "yes|no", from_str_fn(yes_or_no))]
    successful: Option<bool>,
    /// apply the change even if it leaves no bootable slot
    #[argh(switch)]
    force: bool,
}

/// Mark a slot as successfully booted.
#[derive(FromArgs, ArgsInfo, Debug)]
#[argh(subcommand, name = "mark-good")]
struct Good {
    /// slot letter or partition number (default: the running slot)
    #[argh(positional)]
    slot: Option<String>,
}

fn nibble(text: &str) -> Result<u8, String> {
    let number = text.parse().ok().filter(|number| *number <= NIBBLE_MAX);
    number.ok_or_else(|| format!("expected a number from 0 to {NIBBLE_MAX}"))
}

fn yes_or_no(text: &str) -> Result<bool, String> {
    match text {
        "yes" | "true" | "1" => Ok(true),
        "no" | "false" | "0" => Ok(false),
        _ => Err("expected yes or no".to_owned()),
    }
}

/// Why nothing was shown or changed.
#[derive(Debug, thiserror::Error)]
enum Error {
    #[error("no disk with slots found; specify one with --disk")]
    NoDisk,
    #[error("{} has no slots (partitions of type {})", .0.display(), layout::SLOT_TYPE)]
    NoSlots(PathBuf),
    #[error("no slot {word:?} on {}; available slots: {have}", disk.display())]
    NoSuchSlot { word: String, disk: PathBuf, have: String },
    #[error("nothing to set; specify --priority, --tries or --successful")]
    Nothing,
    #[error("this change would leave no bootable slot; use --force to apply it anyway")]
    NoneBoots,
    #[error("the running system is not on {}; specify the slot to mark as good", .0.display())]
    NoneRuns(PathBuf),
    #[error(transparent)]
    Disk(#[from] DiskError),
    #[error(transparent)]
    Slot(#[from] SlotError),
}

/// The slots to work on, and what runs if it is one of them.
struct Subject {
    slots: Slots,
    running: Option<BootRecord>,
}

fn usage() -> Usage {
    Usage { aliases: &[("good", "mark-good")], ..proa_base::usage::of::<Slotctl>(APPLET.name) }.with_examples(
        &[
            "slotctl show",
            "slotctl --disk /dev/nvme0n1 set B --priority 15 --successful yes",
            "slotctl mark-good",
        ],
    )
}

fn main(args: Vec<String>) -> ExitCode {
    proa_base::cli::end_with_reader();
    let parsed = match parse(&args) {
        Ok(parsed) => parsed,
        Err(exit) => return crate::start::early(&APPLET, &args, &exit),
    };
    match run(&parsed) {
        Ok(text) => {
            print!("{text}");
            ExitCode::SUCCESS
        }
        Err(error) => proa_base::cli::fail("slotctl", &error),
    }
}

fn parse(args: &[String]) -> Result<Slotctl, EarlyExit> {
    let words = flags::normalise(args, &["force", "json"]);
    let words = match words.iter().map(String::as_str).collect::<Vec<_>>() {
        words if words.is_empty() || words == ["help"] || words == ["-h"] => vec!["--help"],
        words => words,
    };
    Slotctl::from_args(&["slotctl"], &words)
}

fn run(asked: &Slotctl) -> Result<String, Error> {
    let mut subject = open(asked.disk.as_deref())?;
    match &asked.command {
        Command::Show(Show { json: true }) => return Ok(format!("{}\n", subject.json())),
        Command::Show(Show { json: false }) => {}
        Command::Set(set) => {
            let change = Change { priority: set.priority, tries: set.tries, successful: set.successful };
            if change == Change::default() {
                return Err(Error::Nothing);
            }
            let index = named(&subject.slots, &set.slot)?;
            write(&mut subject.slots, index, |flags| flags.changed(change), set.force)?;
        }
        Command::Good(good) => {
            let index = match (&good.slot, subject.running_index()) {
                (Some(word), _) => named(&subject.slots, word)?,
                (None, Some(index)) => index,
                (None, None) => return Err(Error::NoneRuns(subject.slots.disk().path().to_owned())),
            };
            // A slot that is being overwritten has rank 0 and stays unbootable, so
            // this can never be what leaves nothing to boot.
            write(&mut subject.slots, index, SlotFlags::mark_good, true)?;
        }
    }
    Ok(subject.table())
}

/// The slots of the disk that was named, else of the one that runs, else of the
/// first that has any.
fn open(named: Option<&Path>) -> Result<Subject, Error> {
    let sys_block = Path::new(SYS_BLOCK);
    let record = fs::read(RECORD_PATH).ok();
    let record: Option<BootRecord> = record.and_then(|text| serde_json::from_slice(&text).ok());
    let running = record.as_ref().map(|record| PathBuf::from(&record.disk));
    let slots = match named.or(running.as_deref()) {
        Some(path) => {
            Slots::find(Disk::open_known(path, sys_block)?)?.ok_or_else(|| Error::NoSlots(path.to_owned()))?
        }
        None => {
            let mut disks = disk::list(sys_block, Path::new("/dev")).into_iter();
            disks.find_map(|disk| Slots::find(disk.ok()?).ok()?).ok_or(Error::NoDisk)?
        }
    };
    let running = record.filter(|record| Path::new(&record.disk) == slots.disk().path());
    Ok(Subject { slots, running })
}

/// The slot with this letter or with this number of its partition.
fn named(slots: &Slots, word: &str) -> Result<usize, Error> {
    let mut indices = 0..slots.count();
    let is_it = |index: &usize| {
        word.eq_ignore_ascii_case(&layout::slot_letter(*index).to_string())
            || word == slots.partition(*index).number.to_string()
    };
    indices.find(is_it).ok_or_else(|| {
        let have: Vec<String> = (0..slots.count()).map(|index| slots.name(index)).collect();
        let disk = slots.disk().path().to_owned();
        Error::NoSuchSlot { word: word.to_owned(), disk, have: have.join(", ") }
    })
}

fn write(
    slots: &mut Slots,
    index: usize,
    change: impl Fn(SlotFlags) -> SlotFlags,
    force: bool,
) -> Result<(), Error> {
    let mut after: Vec<SlotFlags> = (0..slots.count()).map(|index| slots.flags(index)).collect();
    after[index] = change(after[index]);
    if choose(&after).is_none() && !force {
        return Err(Error::NoneBoots);
    }
    Ok(slots.write_flags(&[(index, after[index])])?)
}

impl Subject {
    fn running_index(&self) -> Option<usize> {
        self.slots.index_of_number(self.running.as_ref()?.slot)
    }

    /// One line for each slot.
    fn table(&self) -> String {
        let next = self.slots.boots().first().map(|boot| boot.index);
        let head = ["SLOT", "PARTITION", "PRIORITY", "TRIES", "SUCCESSFUL", "STATE", "VERSION", "SYSTEM"];
        let mut rows = vec![head.map(str::to_owned)];
        for index in 0..self.slots.count() {
            let flags = self.slots.flags(index);
            let running = self.running.as_ref().filter(|_| self.running_index() == Some(index));
            let state = match (running.is_some(), next == Some(index)) {
                (true, true) => "running,next",
                (true, false) => "running",
                (false, true) => "next",
                (false, false) => "-",
            };
            let version = running.map(|record| record.version.clone()).filter(|text| !text.is_empty());
            rows.push([
                layout::slot_letter(index).to_string(),
                self.slots.partition(index).number.to_string(),
                flags.priority().to_string(),
                flags.tries().to_string(),
                if flags.successful() { "yes" } else { "no" }.to_owned(),
                state.to_owned(),
                version.unwrap_or_else(|| "-".to_owned()),
                self.system(index).unwrap_or_else(|| "-".to_owned()),
            ]);
        }
        aligned(&rows)
    }

    /// An object for each slot.
    fn json(&self) -> Value {
        let next = self.slots.boots().first().map(|boot| boot.index);
        let slot = |index: usize| {
            let flags = self.slots.flags(index);
            let running = self.running.as_ref().filter(|_| self.running_index() == Some(index));
            json!({
                "slot": layout::slot_letter(index).to_string(),
                "partition": self.slots.partition(index).number,
                "priority": flags.priority(),
                "tries": flags.tries(),
                "successful": flags.successful(),
                "running": running.is_some(),
                "next": next == Some(index),
                "version": running.map(|record| &record.version).filter(|text| !text.is_empty()),
                "system": self.system(index),
            })
        };
        (0..self.slots.count()).map(slot).collect()
    }

    /// The beginning of the root hash of what a slot says it holds.
    fn system(&self, index: usize) -> Option<String> {
        let (disk, partition) = (self.slots.disk(), self.slots.partition(index));
        let device = disk.partition_device(Path::new(SYS_BLOCK), partition.number, partition.first_lba);
        // An image has no devices for its partitions.
        let (path, start) = match device {
            Some(device) => (device, 0),
            None => (disk.path().to_owned(), disk.extent(partition).0),
        };
        let superblock = seal::superblock(&File::open(path).ok()?, start).ok()?;
        Some(superblock.root_hash.to_string().chars().take(HASH_DIGITS).collect())
    }
}

/// Columns as wide as their widest cell, two spaces between them.
fn aligned<const COLUMNS: usize>(rows: &[[String; COLUMNS]]) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].len()).max().unwrap_or(0);
    let widths: Vec<usize> = (0..COLUMNS).map(width).collect();
    let mut text = String::new();
    for row in rows {
        let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}  "));
        text += cells.collect::<String>().trim_end();
        text.push('\n');
    }
    text
}

#[cfg(test)]
#[path = "slotctl_test.rs"]
mod tests;
