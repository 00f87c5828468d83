//! The data that the erasure of a machine would destroy.

use proa_volume_model::disk::{Disk, State};
use proa_volume_model::{inventory::Volume, source};

/// The lines of the plan. `volumes` are the cluster's entries for the machine, and `disk` is its own newer report.
///
/// # Errors
/// The names of the current data that is not in `discarded`.
pub fn losses(volumes: &[Volume], disk: &Disk, discarded: &[String]) -> Result<Vec<String>, Vec<String>> {
    let is_minor = |source: &str| {
        source::is_generated(source)
            || disk.copies.get(source).is_some_and(|it| it.empty || it.state != State::Present)
    };
    let listed = volumes.iter().filter(|it| !it.deleting);
    let listed =
        listed.map(|it| (&it.name, it.stack.is_some() || !it.users.is_empty() || !is_minor(&it.source)));
    let unlisted =
        disk.copies.iter().filter(|(source, it)| !it.empty && volumes.iter().all(|it| it.source != **source));
    let all: Vec<(&String, bool)> =
        listed.chain(unlisted.map(|(source, _)| (source, !is_minor(source)))).collect();
    let kept = all
        .iter()
        .filter(|(name, is_current)| *is_current && discarded.iter().all(|it| source::expand(it) != **name));
    match Vec::from_iter(kept.map(|(name, _)| (*name).clone())) {
        kept if kept.is_empty() => {
            Ok(all.iter().map(|(name, _)| format!("Destroy the data of {name}.")).collect())
        }
        kept => Err(kept),
    }
}

#[cfg(test)]
mod tests {
    use proa_volume_model::disk::DataCopy;

    use super::*;

    #[test]
    fn data_that_the_store_does_not_know_must_be_discarded_too() {
        let old = DataCopy { state: State::Old, ..DataCopy::default() };
        let disk = Disk {
            copies: [("moved".into(), old), ("pgdata".into(), DataCopy::default())].into(),
            ..Disk::default()
        };
        assert_eq!(losses(&[], &disk, &[]), Err(vec!["pgdata".into()]));
        assert_eq!(losses(&[], &disk, &["pgdata".into()]).map(|it| it.len()), Ok(2));
    }
}
