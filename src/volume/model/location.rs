//! The location of a volume's current data, according to the machines' reports.

use std::collections::BTreeSet;

use proa_base::ids::MachineId;

use crate::disk::{DataCopy, Disk};
use crate::source;

/// The reports of all machines, including those that are down.
pub type Disks<'a> = [(MachineId, &'a Disk)];

/// The result of [`locate`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Location {
    /// No machine has data, so it can start empty anywhere.
    Nowhere,
    /// Each of these machines has usable data.
    On(BTreeSet<MachineId>),
    /// These machines have different data, and only an operator can tell which is current.
    Unclear(BTreeSet<MachineId>),
}

/// A service's use of a source.
#[derive(Clone, Copy, Debug)]
pub struct Use<'a> {
    /// The service's stack.
    pub stack: &'a str,
    /// The volume's name or the directory's path.
    pub source: &'a str,
    /// Whether the service does not write to it.
    pub read_only: bool,
}

/// The copies that may be a stack's current data. A path on the machines can hold other data for another stack.
pub fn candidates<'a>(disks: &Disks<'a>, stack: &str, source: &str) -> Vec<(MachineId, &'a DataCopy)> {
    let is_own = |copy: &&DataCopy| {
        copy.is_candidate()
            && copy.is_identified()
            && (!source::is_host_path(source) || copy.identity.stacks.contains(stack))
    };
    let on = |(machine, disk): &(MachineId, &'a Disk)| {
        let related = disk.copies.iter().filter(|(path, _)| source::overlap(path, source));
        let copy = disk.copies.get(source).or_else(|| related.map(|(_, it)| it).find(is_own));
        Some((*machine, copy.filter(is_own)?))
    };
    disks.iter().filter_map(on).collect()
}

/// The machine whose copy supersedes all the others.
pub fn newest(copies: &[(MachineId, &DataCopy)]) -> Option<MachineId> {
    let (machine, best) = copies.iter().max_by_key(|(_, it)| it.identity.generation)?;
    let is_older = |it: &DataCopy| {
        it.identity.id == best.identity.id && it.identity.generation < best.identity.generation
    };
    copies.iter().all(|(other, it)| other == machine || is_older(it)).then_some(*machine)
}

/// Locates a source that has no pin. `is_eligible` stands for the service's constraints, which choose among data
/// that its stack has never used.
pub fn locate(disks: &Disks, usage: Use, is_eligible: impl Fn(MachineId) -> bool) -> Location {
    let Use { stack, source, read_only } = usage;
    let (own, is_path) = (candidates(disks, stack, source), source::is_host_path(source));
    if !own.is_empty() {
        let all = || Location::Unclear(own.iter().map(|(machine, _)| *machine).collect());
        return newest(&own).map_or_else(all, |machine| Location::On([machine].into()));
    }
    let having = |has: &dyn Fn(&Disk, Option<&DataCopy>) -> bool| {
        let machines = disks.iter().filter(|(_, disk)| has(disk, disk.copies.get(source)));
        let all: BTreeSet<MachineId> = machines.map(|(machine, _)| *machine).collect();
        let eligible: BTreeSet<MachineId> = all.iter().copied().filter(|it| is_eligible(*it)).collect();
        if is_path || !eligible.is_empty() { eligible } else { all }
    };
    let written =
        having(&|_, copy| copy.is_some_and(|it| it.is_candidate() && (it.is_identified() || !it.empty)));
    let provided = having(&|disk, copy| copy.map_or(disk.found.contains(source), DataCopy::is_candidate));
    match written.len() {
        0 if provided.is_empty() => Location::Nowhere,
        0 => Location::On(provided),
        2.. if !read_only => Location::Unclear(written),
        _ => Location::On(written),
    }
}

#[cfg(test)]
#[allow(clippy::unwrap_used)]
mod tests {
    use super::*;
    use crate::disk::State;

    /// `a2` is generation 2 of the stack's data `a`.
    fn disk(source: &str, word: &str) -> Disk {
        let mut copy = DataCopy::default();
        match word {
            "-" => return Disk::default(),
            "files" => return Disk { found: [source.into()].into(), ..Disk::default() },
            "manual" => {}
            "empty" => copy.empty = true,
            "old" => copy.state = State::Old,
            "blog" => copy.identity.id = word.into(),
            _ => {
                (copy.identity.id, copy.identity.generation) = (word[..1].into(), word[1..].parse().unwrap());
                copy.identity.stacks.insert("shop".into());
            }
        }
        Disk { copies: [(source.into(), copy)].into(), ..Disk::default() }
    }

    #[test]
    fn data_is_followed_or_the_operator_is_asked() {
        // The constraints exclude machine 3.
        for case @ (source, words, want) in [
            ("data", "- old -", ""),
            ("data", "a1 a2 -", "on 2"),
            ("data", "a1 b2 -", "unclear 12"),
            ("data", "a1 - a1", "unclear 13"),
            ("data", "empty manual -", "on 2"),
            ("data", "empty empty -", "on 12"),
            ("data", "manual manual -", "unclear 12"),
            ("data", "manual - manual", "on 1"),
            ("data", "- - manual", "on 3"),
            ("/srv/a", "files blog -", "on 2"),
            ("/srv/a", "files files -", "on 12"),
            ("/srv/a", "- - blog", ""),
            ("/srv/a", "blog - a1", "on 3"),
        ] {
            let all: Vec<Disk> = words.split(' ').map(|word| disk(source, word)).collect();
            let disks: Vec<_> = (1..).map(|it| format!("{it:032}").parse().unwrap()).zip(&all).collect();
            let digits =
                |on: BTreeSet<MachineId>| on.iter().map(|it| it.get().to_string()).collect::<String>();
            let got =
                match locate(&disks, Use { stack: "shop", source, read_only: false }, |it| it.get() != 3) {
                    Location::Nowhere => String::new(),
                    Location::On(machines) => format!("on {}", digits(machines)),
                    Location::Unclear(machines) => format!("unclear {}", digits(machines)),
                };
            assert_eq!(got, want, "{case:?}");
        }
    }
}
