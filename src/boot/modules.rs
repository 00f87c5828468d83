//! Loads kernel modules until the root switch. Afterwards, udev and the kernel call modprobe.
//!
//! modprobe would add its shared libraries to the initramfs, so `buildroot/kernel.sh` runs it at build time and
//! saves the results in one index per [`Group`].
//!
//! Drivers are loaded one at a time, in the order of `buildroot/modules.txt`. udev loads them in parallel, which
//! would swap `eth0` and `eth1` at random.

mod index;

use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use proa_base::cmdline::Word;

use crate::{console, kernel, mounts::in_new_root, sys};
use index::Index;

/// The directory with the kernel's files in the initramfs.
pub const INITRAMFS_DIRECTORY: &str = "/kernel";
/// The same in a slot. Every released first stage verifies the library directory before it starts a slot, so
/// damage to these files leads to the other slot instead of a reboot loop.
pub const SLOT_DIRECTORY: &str = "usr/lib/x86_64-linux-gnu/kernel";
/// Changes whenever a device appears.
const EVENT_COUNTER: &str = "/sys/kernel/uevent_seqnum";
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// A section of `buildroot/modules.txt`.
#[derive(Clone, Copy)]
pub enum Group {
    /// The crash log and the watchdogs.
    Early,
    /// Everything that is needed to find, install and mount a slot.
    Boot,
    /// Network adapters and other drivers, which only the slot has.
    System,
}

impl Group {
    fn file_name(self) -> &'static str {
        match self {
            Self::Early => "early.index",
            Self::Boot => "boot.index",
            Self::System => "system.index",
        }
    }
}

/// The directory with the kernel's files in the mounted slot.
pub fn slot_directory() -> PathBuf {
    in_new_root(SLOT_DIRECTORY)
}

/// The indexes and modules that an initramfs needs from `directory`.
pub fn initramfs_files(directory: &Path) -> io::Result<BTreeSet<String>> {
    let mut files = BTreeSet::new();
    for name in [Group::Early, Group::Boot].map(Group::file_name) {
        let index = Index::parse(&fs::read_to_string(directory.join(name))?, &[]);
        files.extend(index.files().chain([name]).map(str::to_owned));
    }
    Ok(files)
}

/// Loads the drivers of some groups as their devices appear.
pub struct Loader {
    directory: PathBuf,
    index: Index,
    words: Vec<Word>,
    seen_devices: BTreeSet<PathBuf>,
    seen_events: Option<String>,
}

impl Loader {
    /// Loads nothing if `directory` has no modules for the running kernel.
    pub fn new(directory: &Path, groups: &[Group], words: &[Word]) -> Self {
        let has_modules = directory.join("modules").join(kernel::running()).exists();
        let read = |group: &Group| {
            let path = directory.join(group.file_name());
            let report = |error: &_| console::say(format_args!("cannot read {}: {error}", path.display()));
            fs::read_to_string(&path).inspect_err(report).ok()
        };
        let text: String = groups.iter().filter(|_| has_modules).filter_map(read).collect();
        Self {
            directory: directory.to_owned(),
            index: Index::parse(&text, words),
            words: words.to_vec(),
            seen_devices: BTreeSet::new(),
            seen_events: None,
        }
    }

    /// Loads drivers until no present device needs another. Errors are reported, and the boot continues.
    pub fn settle(&mut self) {
        loop {
            self.scan();
            let Some(files) = self.index.take_next() else { return };
            self.load_driver(files);
        }
    }

    /// Settles, and keeps doing so during `work`: USB devices and the disks of some controllers appear late.
    pub fn during<T>(mut self, work: impl FnOnce() -> T) -> T {
        self.settle();
        let (done, is_done) = mpsc::channel::<()>();
        thread::scope(|scope| {
            scope.spawn(move || {
                while is_done.recv_timeout(POLL_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    self.settle();
                }
            });
            let result = work();
            drop(done);
            result
        })
    }

    fn scan(&mut self) {
        let events = fs::read_to_string(EVENT_COUNTER).ok();
        if events.is_some() && events == self.seen_events {
            return;
        }
        self.seen_events = events;
        let entries = |path: PathBuf| fs::read_dir(path).into_iter().flatten().flatten().map(|it| it.path());
        for device in entries("/sys/bus".into()).flat_map(|bus| entries(bus.join("devices"))) {
            if !self.seen_devices.contains(&device)
                && let Ok(event) = fs::read_to_string(device.join("uevent"))
            {
                let aliases = event.lines().filter_map(|line| line.strip_prefix("MODALIAS="));
                aliases.for_each(|alias| self.index.add_device(alias));
                self.seen_devices.insert(device);
            }
        }
    }

    fn load_driver(&self, files: Vec<String>) {
        let mut lacks_dependency = false;
        for file in files {
            let name = index::module_name(&file);
            if Path::new(&format!("/sys/module/{name}/initstate")).exists() {
                continue;
            }
            let Err(error) = load(&self.directory.join(file), &name, &self.words) else { continue };
            match error.raw_os_error() {
                // The hardware is absent, or another driver has it.
                Some(libc::ENODEV | libc::EOPNOTSUPP | libc::EEXIST | libc::EBUSY) => {}
                // An unresolved symbol. The dependency might have been optional.
                Some(libc::ENOENT) if lacks_dependency => {}
                Some(_) | None => console::say(format_args!("cannot load the kernel module {name}: {error}")),
            }
            lacks_dependency = true;
        }
    }
}

fn load(path: &Path, name: &str, words: &[Word]) -> io::Result<()> {
    let options = index::options(name, words);
    match sys::load_module(&File::open(path)?, &options) {
        // A built-in driver ignores a bad value, but a module refuses to load.
        Err(error)
            if !options.is_empty() && matches!(error.raw_os_error(), Some(libc::EINVAL | libc::ERANGE)) =>
        {
            console::say(format_args!("ignoring invalid parameters of the kernel module {name}: {options}"));
            sys::load_module(&File::open(path)?, "")
        }
        result => result,
    }
}

/// Creates the device nodes that load their module when they are opened, such as `/dev/net/tun`.
///
/// Source: depmod(8), `modules.devname`.
pub fn create_static_nodes() {
    let list = slot_directory().join("modules").join(kernel::running()).join("modules.devname");
    for (name, major, minor) in fs::read_to_string(list).unwrap_or_default().lines().filter_map(index::node) {
        let path = Path::new("/dev").join(name);
        let parent = path.parent().map_or(Ok(()), fs::create_dir_all);
        if let Err(error) = parent.and_then(|()| sys::make_character_device(&path, major, minor))
            && error.kind() != io::ErrorKind::AlreadyExists
        {
            console::say(format_args!("cannot create {}: {error}", path.display()));
        }
    }
}
