//! Moves, imports and exports: one record in the store, which the leader advances and the machines follow.
//!
//! New data is staged beside the volume, and replaces it only when all of it is on disk. The volume's users are
//! stopped from [`Phase::Stopping`] to the end. Each machine also locks its copy on disk, so not even a stale
//! schedule can start a writer. The last transaction moves the pins and queues the verdicts. Until then, a failure
//! leaves the original data current.
//!
//! `proad worker` does the work, which fleetd's sandbox forbids. rsync runs over `proactl exec`, so it needs no
//! port or credentials of its own.

use std::collections::BTreeSet;

use proa_base::ids::MachineId;
use serde::{Deserialize, Serialize};

use crate::disk::{Fate, Verdict};
use crate::marker::{Found, Identity, Marker};
use crate::source::{self, Backing};

/// One operation. Its ID is also the generation of the data that it installs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operation {
    /// Its purpose.
    pub kind: Kind,
    /// The machine that receives or exports the data.
    pub target: MachineId,
    /// The data. No item contains another.
    pub items: Vec<Item>,
    /// The plain units that are stopped meanwhile, and started again afterwards.
    pub units: BTreeSet<String>,
    /// The IDs of the unit pins that follow the data.
    pub pins: BTreeSet<String>,
    /// The images that the target needs before any service stops, and whether it may pull each one.
    pub images: BTreeSet<(String, bool)>,
    /// The machines that were down at its start. If one returns, its newer data is kept.
    pub lost: BTreeSet<MachineId>,
    /// Its progress.
    pub phase: Phase,
    /// The cause of [`Phase::Failed`].
    pub error: Option<String>,
}

/// The purpose of an operation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Kind {
    /// The target copies the data from its current machine.
    Move,
    /// A client uploads the data.
    Import,
    /// The target takes the data from its trash.
    Restore,
    /// A client downloads the data.
    Export,
}

/// One volume or directory of an operation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Item {
    /// Its name or path.
    pub source: String,
    /// The machine that has its current data.
    pub from: Option<MachineId>,
    /// The identity of that data, which the new copy inherits.
    pub identity: Identity,
    /// The trash entry to restore.
    pub trash: Option<String>,
}

/// The phases of an operation, in order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Phase {
    /// The target stages the data while its users run.
    Copying,
    /// The users are being stopped.
    Stopping,
    /// Each machine checks that no container uses its copy, and locks it.
    Locking,
    /// The final pass of a move, or the download of an export.
    Syncing,
    /// The staged data replaces the target's.
    Installing,
    /// It has succeeded.
    Done,
    /// It has been undone.
    Failed,
}

/// One machine's progress. It is on disk before it is reported.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Status {
    /// The last phase whose work it has completed.
    pub completed: Option<Phase>,
    /// The reason why it cannot continue.
    pub error: Option<String>,
}

/// A client's message to the target of an import or export. Without any, the operation is undone after a while.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub enum Message {
    /// The client is alive. The response tells whether it may transfer the data now.
    Ping,
    /// One upload is complete.
    Uploaded(Upload),
    /// All downloads are complete.
    Downloaded,
}

/// The description of an uploaded archive.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(rename_all = "camelCase", default)]
pub struct Upload {
    /// The position of its item.
    pub index: usize,
    /// Whether its top level is the volume's. An export has one top-level entry instead.
    pub is_plain: bool,
    /// The user and group that get all files.
    pub owner: Option<(u32, u32)>,
    /// The markers that were exported with it.
    pub markers: Vec<Marker>,
}

/// The leader's view of the cluster, for [`Operation::step`].
pub trait Facts {
    /// Whether a machine is up and takes part in operations.
    fn is_up(&self, machine: MachineId) -> bool;
    /// A machine's reported progress.
    fn status(&self, machine: MachineId) -> Option<&Status>;
    /// Whether a job is using the data. It is not interrupted, and may need the other users.
    fn has_running_job(&self) -> bool;
    /// Whether all users have confirmed their stop.
    fn has_stopped(&self) -> bool;
}

impl Kind {
    /// Its name in a sentence.
    pub fn noun(self) -> &'static str {
        match self {
            Self::Move => "move",
            Self::Import => "import",
            Self::Restore => "restore",
            Self::Export => "export",
        }
    }
}

impl Phase {
    /// Its name for users.
    pub fn describe(self) -> &'static str {
        match self {
            Self::Copying => "copying while the services run",
            Self::Stopping | Self::Locking => "stopping the services",
            Self::Syncing => "copying while the services are stopped",
            Self::Installing => "replacing the data",
            Self::Done => "done",
            Self::Failed => "failed",
        }
    }
}

impl Item {
    /// The marker of newly installed data, from one that came with it.
    pub fn install(&self, mut marker: Marker, generation: u64, found: &Found, new_id: &str) -> Marker {
        let Identity { id, stacks, options, .. } = self.identity.clone();
        if marker.source == self.source && !id.is_empty() {
            marker.identity.id = id;
        }
        marker.identity.stacks.extend(stacks);
        marker.adopt(found, new_id);
        Marker {
            identity: Identity { generation, options, ..marker.identity },
            old: false,
            trashed: false,
            ..marker
        }
    }
}

impl Status {
    /// Whether the machine refuses to start containers on the operation's data.
    pub fn is_locked(&self) -> bool {
        self.completed >= Some(Phase::Locking)
    }
}

impl Operation {
    /// Whether it has yet to end.
    pub fn is_active(&self) -> bool {
        self.phase < Phase::Done
    }

    /// Whether its users must not run.
    pub fn is_holding(&self) -> bool {
        self.is_active() && self.phase >= Phase::Stopping
    }

    /// Its sources on one machine.
    pub fn sources_on(&self, machine: MachineId) -> impl Iterator<Item = &String> {
        self.items
            .iter()
            .filter(move |it| self.target == machine || it.from == Some(machine))
            .map(|it| &it.source)
    }

    /// Whether it concerns a source on one machine, or on any.
    pub fn covers(&self, machine: Option<MachineId>, source: &str) -> bool {
        self.sources_on(machine.unwrap_or(self.target)).any(|it| source::overlap(it, source))
    }

    /// The machines that take part.
    pub fn machines(&self) -> BTreeSet<MachineId> {
        self.items.iter().filter_map(|it| it.from).chain([self.target]).collect()
    }

    /// Such as `the move of shop_data`.
    pub fn describe(&self) -> String {
        let sources: Vec<&str> = self.items.iter().map(|it| it.source.as_str()).collect();
        format!("the {} of {}", self.kind.noun(), sources.join(", "))
    }

    /// The leader's step: the next phase, if the current one is complete.
    ///
    /// # Errors
    /// The reason to undo the operation.
    pub fn step(&self, facts: &impl Facts) -> Result<Option<Phase>, String> {
        let has_completed =
            |machine| facts.status(machine).is_some_and(|it| it.completed >= Some(self.phase));
        // An import may replace the data of a machine that the operator knew to be down. Any other may still be writing.
        let mut machines = self.machines();
        machines.retain(|it| !self.lost.contains(it));
        if self.phase == Phase::Installing {
            machines = [self.target].into();
        }
        // Data that is replaced in place has no original to return to, so the machine finishes when it is back.
        let can_undo = self.phase < Phase::Installing || self.kind == Kind::Move;
        if let Some(machine) = self.lost.iter().find(|it| can_undo && facts.is_up(**it)) {
            return Err(format!("machine {} is back with its own data", machine.short()));
        }
        for machine in &machines {
            if let Some(error) = facts.status(*machine).and_then(|it| it.error.as_ref()) {
                return Err(format!("machine {}: {error}", machine.short()));
            }
            if can_undo && !facts.is_up(*machine) {
                return Err(format!("machine {} is down", machine.short()));
            }
        }
        let (is_complete, next) = match self.phase {
            Phase::Copying => (has_completed(self.target) && !facts.has_running_job(), Phase::Stopping),
            Phase::Stopping => (facts.has_stopped(), Phase::Locking),
            Phase::Locking => (machines.into_iter().all(has_completed), Phase::Syncing),
            Phase::Syncing if self.kind == Kind::Export => (has_completed(self.target), Phase::Done),
            Phase::Syncing => (has_completed(self.target), Phase::Installing),
            Phase::Installing => (has_completed(self.target), Phase::Done),
            Phase::Done | Phase::Failed => return Ok(None),
        };
        Ok(is_complete.then_some(next))
    }

    /// A machine's step: the phase whose work it must do now.
    ///
    /// # Errors
    /// It lacks the work of an earlier phase, as after an old copy of the store was put back.
    pub fn work(&self, machine: MachineId, status: &Status) -> Result<Option<Phase>, &'static str> {
        let required = match (self.phase, machine == self.target) {
            _ if status.error.is_some() || status.completed >= Some(self.phase) => return Ok(None),
            (Phase::Copying, true) | (Phase::Locking, false) => None,
            (Phase::Locking, true) => Some(Phase::Copying),
            (Phase::Syncing, true) => Some(Phase::Locking),
            (Phase::Installing, true) => Some(Phase::Syncing),
            (Phase::Stopping | Phase::Done | Phase::Failed, _) | (_, false) => return Ok(None),
        };
        if status.completed == required { Ok(Some(self.phase)) } else { Err("its staged data is gone") }
    }

    /// The verdicts with which the operation `id` enters its `last` phase.
    pub fn verdicts(&self, id: u64, last: Phase) -> Vec<(MachineId, &str, Verdict)> {
        let mut verdicts = Vec::new();
        for Item { source, from, identity, .. } in &self.items {
            let Some(from) = from.filter(|it| *it != self.target) else { continue };
            // Other units may use a directory of the host.
            let is_private =
                !source::is_host_path(source) && Backing::of(identity.options.as_deref()) == Backing::Local;
            let superseded = if is_private { Fate::Trash } else { Fate::Old };
            let mut decide = |machine, fate, generation| {
                verdicts.push((machine, source.as_str(), Verdict { fate, generation }))
            };
            if last == Phase::Done {
                decide(from, superseded, id);
            } else if self.phase == Phase::Installing {
                // The target may have installed its copy, which nothing has used.
                decide(from, Fate::Confirm, id + 1);
                decide(self.target, superseded, id + 1);
            }
        }
        verdicts
    }
}
