//! One machine's disks, in the place of the volume executor. A volume's content is a number, and 0 is empty.

use std::collections::BTreeMap;

use proa_volume_model::disk::{Disk, Fate, Survey, Verdict};
use proa_volume_model::marker::{Found, Marker, Refusal};
use proa_volume_model::operation::{Item, Status};

/// The mount point of each machine's data disk.
pub const DATA_DISK: &str = "/srv/data";

#[derive(Clone, Debug, Default)]
pub struct Job {
    pub status: Status,
    pub locked: Vec<String>,
    pub staged: BTreeMap<String, (u64, Marker)>,
}

#[derive(Clone, Debug, Default)]
pub struct Host {
    pub markers: BTreeMap<String, Marker>,
    pub data: BTreeMap<String, u64>,
    pub jobs: BTreeMap<u64, Job>,
    pub is_off: bool,
    pub lacks_disk: bool,
}

impl Host {
    pub fn is_unmounted(&self, source: &str) -> bool {
        self.lacks_disk && source == DATA_DISK
    }

    pub fn read(&self, source: &str) -> u64 {
        self.data.get(source).copied().filter(|_| !self.is_unmounted(source)).unwrap_or(0)
    }

    pub fn found(&self, source: &str) -> Found {
        let filesystem = (source == DATA_DISK && !self.lacks_disk).then(|| "disk".to_owned());
        Found {
            exists: source == DATA_DISK || self.data.contains_key(source),
            has_content: self.read(source) > 0,
            filesystem,
        }
    }

    pub fn marker(&self, source: &str) -> Marker {
        self.markers.get(source).cloned().unwrap_or_else(|| Marker::new(source))
    }

    /// Whether this is the current copy. A disk that was never used is known only from `/etc/fstab`.
    pub fn check(&self, source: &str) -> Result<(), Refusal> {
        let marker = self.marker(source);
        marker.admit(&self.found(source))?;
        if marker.vacant && self.is_unmounted(source) {
            Err(Refusal::DiskMissing(source.into()))
        } else {
            Ok(())
        }
    }

    pub fn prepare(&mut self, stack: &str, source: &str, new_id: u64) -> Result<(), Refusal> {
        if self.jobs.values().flat_map(|it| &it.locked).any(|it| it == source) {
            return Err(Refusal::Locked(source.into()));
        }
        self.check(source)?;
        self.data.entry(source.into()).or_default();
        let mut marker = self.marker(source);
        marker.adopt(&self.found(source), &new_id.to_string());
        marker.identity.stacks.insert(stack.into());
        self.markers.insert(source.into(), marker);
        Ok(())
    }

    pub fn install(&mut self, item: &Item, (value, marker): (u64, Marker), generation: u64) {
        self.data.insert(item.source.clone(), value);
        let marker = item.install(marker, generation, &self.found(&item.source), &format!("new{generation}"));
        self.markers.insert(item.source.clone(), marker);
    }

    pub fn apply(&mut self, source: &str, verdict: Verdict) {
        if self.markers.contains_key(source) || matches!(verdict.fate, Fate::Old | Fate::Trash) {
            let mut marker = self.marker(source);
            if marker.apply(verdict, &self.found(source)) {
                self.data.remove(source);
            }
            self.markers.insert(source.into(), marker);
        }
    }

    pub fn scan(&self, survey: &Survey) -> Disk {
        let sources = self.markers.keys().chain(self.data.keys().filter(|it| !it.starts_with('/')));
        Disk {
            copies: sources
                .filter_map(|it| Some((it.clone(), self.marker(it).describe(&self.found(it))?)))
                .collect(),
            surveyed: survey.serial,
            found: survey
                .sources
                .keys()
                .filter(|it| it.starts_with('/') && self.read(it) > 0)
                .cloned()
                .collect(),
            jobs: self.jobs.iter().map(|(id, it)| (*id, it.status.clone())).collect(),
            verdicts: Vec::new(),
        }
    }
}
