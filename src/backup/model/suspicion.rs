//! Backups that succeed, but may lack the data of their predecessor.

use proa_base::utc::utc;
use proa_volume_model::inventory::size;

use crate::history::Snapshot;

/// A smaller loss is within the noise of a nearly empty volume.
const MIN_LOSS_BYTES: u64 = 16 << 10;
/// The size of a cache may swing for ever. The oldest suspect is always among these.
const MAX_SUSPECTS: usize = 5;

/// A suspicious backup.
#[derive(Debug, PartialEq, Eq)]
pub struct Suspect<'a> {
    /// The backup before it, which retention keeps.
    pub predecessor: &'a Snapshot,
    /// The backup.
    pub snapshot: &'a Snapshot,
    /// Whether it has the data of a new volume with the same name. Otherwise it has shrunk to less than half.
    pub is_new_volume: bool,
}

/// The suspects among one repository's complete snapshots, after the run that an operator has accepted.
pub fn suspects<'a>(snapshots: &[&'a Snapshot], accepted_run: u64) -> Vec<Suspect<'a>> {
    let judge = |index: usize| {
        let (predecessor, snapshot) = (snapshots[index - 1], snapshots[index]);
        // A restore brings an earlier volume back.
        let is_new_volume = predecessor.data_id.is_some()
            && snapshot.data_id.is_some()
            && snapshots[..index].iter().all(|earlier| earlier.data_id != snapshot.data_id);
        let sizes = predecessor.size_bytes.zip(snapshot.size_bytes);
        let has_shrunk = sizes.is_some_and(|(old, new)| new < old / 2 && old - new >= MIN_LOSS_BYTES);
        (snapshot.run > accepted_run && (is_new_volume || has_shrunk)).then_some(Suspect {
            predecessor,
            snapshot,
            is_new_volume,
        })
    };
    let mut all = Vec::from_iter((1..snapshots.len()).filter_map(judge));
    if all.len() > MAX_SUSPECTS {
        all.drain(1..=all.len() - MAX_SUSPECTS);
    }
    all
}

impl Suspect<'_> {
    /// A sentence without its subject, the volume.
    pub fn describe(&self) -> String {
        format!(
            "{} from {} to {} at {} UTC; the backup before that is {:.8}",
            if self.is_new_volume { "was replaced by a new volume, and went" } else { "has shrunk" },
            size(self.predecessor.size_bytes),
            size(self.snapshot.size_bytes),
            utc(self.snapshot.time_unix_s),
            self.predecessor.id
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sharp_loss_or_a_new_volume_is_suspicious() {
        #[rustfmt::skip]
        let rows: [(&str, &str, u64, &[u64]); 9] = [
            ("growth",              "a900 a901 a2000",           0, &[]),
            ("a third less",        "a900 a600 a400",            0, &[]),
            ("emptied",             "a900 a1 a1",                0, &[1]),
            ("nearly empty anyway", "a9 a1",                     0, &[]),
            ("a new volume",        "a900 b900",                 0, &[1]),
            ("restored",            "a900 b1 a900",              2, &[]),
            ("accepted",            "a900 a100 a1",              2, &[2]),
            ("an unknown volume",   "-900 a900",                 0, &[]),
            ("a cache",             &["a900 a1"; 7].join(" "),   0, &[1, 7, 9, 11, 13]),
        ];
        for (name, backups, accepted_run, want) in rows {
            let snapshot = |(run, text): (u64, &str)| Snapshot {
                run,
                data_id: Some(text[..1].to_owned()).filter(|id| id != "-"),
                size_bytes: text[1..].parse().ok().map(|kib: u64| kib << 10),
                ..Snapshot::default()
            };
            let all = Vec::from_iter((1..).zip(backups.split(' ')).map(snapshot));
            let found = suspects(&Vec::from_iter(&all), accepted_run);
            assert_eq!(Vec::from_iter(found.iter().map(|it| it.predecessor.run)), want, "{name}");
        }
    }
}
