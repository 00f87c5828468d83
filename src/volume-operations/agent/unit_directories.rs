//! The directories that this machine's plain units write to. Nothing marks them as data, so they are read from the
//! units' files.

use std::collections::BTreeSet;
use std::fs;
use std::path::Path;
use std::sync::Mutex;
use std::time::SystemTime;

use proa_fleet_model::service::unit_usage;
use proa_fleet_model::{unit_file::UnitFile, unit_name::UnitName};
use proa_machine_host::system::lock;

/// The directories, and the modification time of fleetd's units directory when they were read.
static KNOWN: Mutex<(Option<SystemTime>, BTreeSet<String>)> = Mutex::new((None, BTreeSet::new()));

/// The directories as of the last [`refresh`].
pub fn list() -> BTreeSet<String> {
    lock(&KNOWN).1.clone()
}

/// Reads the files in `units`, if one has been added or removed.
pub fn refresh(units: &Path) {
    let modified = units.metadata().and_then(|it| it.modified()).ok();
    if lock(&KNOWN).0 == modified {
        return;
    }
    let sources = |entry: fs::DirEntry| {
        let name: UnitName = entry.file_name().to_str()?.parse().ok()?;
        Some(unit_usage::sources(
            &name,
            &UnitFile::parse_stored(&fs::read_to_string(entry.path()).ok()?).ok()?,
        ))
    };
    let all = fs::read_dir(units).into_iter().flatten().flatten().filter_map(sources).flatten();
    *lock(&KNOWN) = (modified, all.filter(|it| it.starts_with('/')).collect());
}
