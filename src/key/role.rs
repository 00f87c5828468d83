//! What somebody may do in a closed cluster.

use std::fmt;
use std::str::FromStr;

/// What somebody may do in a closed cluster, by the certificate that he shows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    /// A machine of the cluster: everything, and to be one of the store's members.
    Machine,
    /// A person who may do everything.
    Operator,
    /// A person who sees everything and changes nothing.
    Viewer,
    /// A user who deploys and manages some projects, and has no access to the machines.
    Deployer,
    /// A viewer of some projects. The role has a name of its own, because version 0.2 would not apply the limit.
    ProjectViewer,
    /// A program that keeps its own data in the store: what the cluster itself lives by
    /// is not there for it.
    App,
    /// The same on one of the machines, or in a container there, that shows nothing.
    Program,
}

/// A text that is no role of a person or a program.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("unknown role {0:?}; expected operator, deployer, viewer or app")]
pub struct BadRole(String);

impl Role {
    /// Every role.
    pub const ALL: [Self; 7] = [
        Self::Machine,
        Self::Operator,
        Self::Viewer,
        Self::Deployer,
        Self::ProjectViewer,
        Self::App,
        Self::Program,
    ];

    /// Its name in certificates and on command lines.
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Machine => "machine",
            Self::Operator => "operator",
            Self::Viewer => "viewer",
            Self::Deployer => "deployer",
            Self::ProjectViewer => "project-viewer",
            Self::App => "app",
            Self::Program => "program",
        }
    }

    /// The role that a certificate names.
    pub fn of_certificate(organization: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|role| role.as_str() == organization)
    }

    /// Whether it may send a request to the cluster's own APIs, which changes something or not.
    pub fn may_ask(self, changes: bool) -> bool {
        self.is_root() || (self == Self::Viewer && !changes)
    }

    /// Whether it is limited to the projects that its certificate names.
    pub fn has_projects(self) -> bool {
        matches!(self, Self::Deployer | Self::ProjectViewer)
    }

    /// Whether it is the role of an identity, as opposed to a machine or its programs.
    pub fn is_user(self) -> bool {
        !matches!(self, Self::Machine | Self::Program)
    }

    /// Whether it may do everything.
    pub fn is_root(self) -> bool {
        matches!(self, Self::Machine | Self::Operator)
    }
}

impl FromStr for Role {
    type Err = BadRole;

    /// Machines and their programs are what they are by the key: nobody is made one.
    fn from_str(text: &str) -> Result<Self, BadRole> {
        let role = Self::of_certificate(text).filter(|role| role.is_user());
        role.ok_or_else(|| BadRole(text.to_owned()))
    }
}

impl fmt::Display for Role {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.as_str())
    }
}
