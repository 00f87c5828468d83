//! Why a machine is offered nothing, in the words that it and the operator read.

/// Why a machine is offered nothing.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// There is nothing in the channel.
    #[error("channel {0} has no release")]
    NoRelease(String),
    /// There is no payload.
    #[error("the payload of {0} is not available on any server")]
    Missing(String),
    /// Its time is over.
    #[error("version {0} has expired")]
    Expired(String),
    /// A version that cannot be compared.
    #[error("version {0:?} cannot be compared")]
    BadVersion(String),
    /// It runs the target or something newer.
    #[error("up to date")]
    UpToDate,
    /// It wants versions of another kind.
    #[error("the channel's version does not match {0}*")]
    OtherPrefix(String),
    /// The version failed.
    #[error("version {version} failed on {machine}: {reason}")]
    Failed {
        /// Which.
        version: String,
        /// Where.
        machine: String,
        /// Why.
        reason: String,
    },
    /// The group is halted.
    #[error("the group is halted: {reason}")]
    Halted {
        /// Why.
        reason: String,
        /// Whether a person did it, and not a release that failed.
        is_by_person: bool,
    },
    /// The group is paused.
    #[error("the group is paused")]
    Paused,
    /// The machine's version is too old for the target.
    #[error("version {0} or newer must be installed first")]
    BelowMinimum(String),
    /// Outside of the office hours.
    #[error("outside the office hours {0}")]
    OfficeHours(String),
    /// The machine is not among the share that is updated.
    #[error("not in the {0} % of machines selected for the rollout")]
    Percentage(u32),
    /// Another machine has to run it first.
    #[error("waiting for {0} to update first; if it no longer exists, run omahactl instance remove {0}")]
    FirstMachine(String),
    /// The same, without naming the machine.
    #[error("waiting for a machine of the cluster to update first")]
    Unproven,
    /// Enough machines are updating.
    #[error("{0} machines are already updating")]
    Concurrent(usize),
    /// Enough updates have begun.
    #[error("the rate limit of {0} updates is reached")]
    Rate(String),
}

impl Refusal {
    /// The refusal as an unauthenticated client may read it.
    pub(super) fn without_machine_ids(self) -> Self {
        match self {
            Self::FirstMachine(_) => Self::Unproven,
            Self::Failed { version, reason, .. } => {
                Self::Failed { version, machine: "a machine".to_owned(), reason }
            }
            other => other,
        }
    }

    /// Whether a machine that has the release already is not to boot it, either. What the
    /// server has no more was taken back.
    pub fn is_of_release(&self) -> bool {
        matches!(self, Self::Failed { .. } | Self::OtherPrefix(_) | Self::Halted { is_by_person: true, .. })
    }
}
