//! Selects the disk for an unattended installation.

use std::fs;
use std::path::Path;

use proa_update_disk::{Disk, Slots};

use super::medium::is_iso;
use crate::{disk_list, disks::SYS_BLOCK, install};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Content {
    Empty,
    Data,
    /// The medium, or an installation that does not boot.
    Proa,
}

#[derive(Clone, Debug)]
struct Candidate {
    path: String,
    serial: String,
    content: Content,
    bytes: u64,
    sector_bytes: u32,
    is_removable: bool,
}

impl Candidate {
    fn of(disk: &Disk) -> Self {
        let state = Slots::find(disk.clone()).ok().flatten().and_then(|slots| slots.state());
        let is_proa = is_iso(disk.path()) || state.is_some_and(|state| state.name == "STATE");
        let content = match install::is_empty(disk) {
            Ok(true) => Content::Empty,
            _ if is_proa => Content::Proa,
            _ => Content::Data,
        };
        let sysfs = Path::new(SYS_BLOCK).join(disk.path().file_name().unwrap_or_default());
        Self {
            path: disk.path().display().to_string(),
            serial: disk_list::serial(&sysfs),
            content,
            bytes: disk.bytes(),
            sector_bytes: disk.sector_bytes(),
            is_removable: fs::read(sysfs.join("removable")).is_ok_and(|flag| flag.starts_with(b"1")),
        }
    }

    fn objection(&self, overwrite: bool, image_bytes: u64) -> Option<&'static str> {
        match self.content {
            Content::Proa => Some("holds Proa, which is never overwritten"),
            _ if self.bytes < image_bytes => Some("is smaller than 2 GiB"),
            _ if self.sector_bytes != 512 => Some("does not have 512-byte sectors (use proa-install)"),
            Content::Data if !overwrite => Some("is not empty"),
            Content::Data | Content::Empty => None,
        }
    }
}

/// The disk whose path or serial number is `named`, or the first empty one if that is empty text.
pub fn select(named: &str, overwrite: bool, image_bytes: u64) -> Result<Disk, String> {
    let mut disks = disk_list::disks();
    disk_list::table(&disks, None).lines().for_each(crate::console::say);
    let candidates: Vec<_> = disks.iter().map(Candidate::of).collect();
    Ok(disks.swap_remove(choose(&candidates, named, overwrite, image_bytes)?))
}

fn choose(disks: &[Candidate], named: &str, overwrite: bool, image_bytes: u64) -> Result<usize, String> {
    if overwrite && named.is_empty() {
        return Err("proa.install-overwrite requires proa.install-disk".to_owned());
    }
    let mut indexes: Vec<_> = (0..disks.len())
        .filter(|it| named.is_empty() || disks[*it].path == named || disks[*it].serial == named)
        .collect();
    if !named.is_empty() && indexes.len() > 1 {
        return Err(format!(
            "proa.install-disk={named}: several disks have this serial number; specify a path"
        ));
    }
    indexes.sort_by_key(|index| disks[*index].is_removable);
    let mut objections = Vec::new();
    for index in indexes {
        match disks[index].objection(overwrite, image_bytes) {
            Some(objection) => objections.push(format!("{} {objection}", disks[index].path)),
            None => return Ok(index),
        }
    }
    Err(match (objections.is_empty(), named) {
        (true, "") => "no disks were detected".to_owned(),
        (true, _) => format!("proa.install-disk={named}: this machine has no such disk"),
        (false, _) => format!(
            "{}; to erase a disk, set proa.install-disk and proa.install-overwrite",
            objections.join(", ")
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::{Content::*, *};

    #[test]
    fn data_is_erased_only_on_a_named_disk_and_on_request() {
        let disks = [
            ("data", Data, 9, 512),
            ("proa", Proa, 9, 512),
            ("small", Empty, 1, 512),
            ("4kn", Empty, 9, 4096),
            ("usb", Empty, 9, 512),
            ("first", Empty, 9, 512),
            ("second", Empty, 9, 512),
        ]
        .map(|(path, content, bytes, sector_bytes)| Candidate {
            path: path.into(),
            serial: format!("S-{content:?}"),
            content,
            bytes,
            sector_bytes,
            is_removable: path == "usb",
        });
        #[rustfmt::skip]
        let rows = [
            (7, "",       false, Ok("first")),
            (5, "",       false, Ok("usb")),
            (7, "second", false, Ok("second")),
            (7, "data",   true,  Ok("data")),
            (7, "S-Data", true,  Ok("data")),
            (7, "S-Empty", true, Err("several disks")),
            (7, "data",   false, Err("data is not empty")),
            (7, "proa",   true,  Err("never overwritten")),
            (7, "",       true,  Err("requires proa.install-disk")),
            (7, "other",  true,  Err("no such disk")),
            (4, "",       false, Err("small is smaller than 2 GiB, 4kn does not")),
            (0, "",       false, Err("no disks")),
        ];
        for (count, named, overwrite, want) in rows {
            match (choose(&disks[..count], named, overwrite, 5), want) {
                (Ok(index), Ok(path)) => assert_eq!(disks[index].path, path),
                (Err(error), Err(part)) => assert!(error.contains(part), "{error}"),
                other => panic!("{count} {named} {overwrite}: {other:?}"),
            }
        }
    }
}
