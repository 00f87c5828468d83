//! The questions that a machine asks a registry for a client.

use proa_base::secret::SecretBytes;
use proa_fleet_model::service::name::Name;
use serde::{Deserialize, Serialize};

/// A login to try.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Login {
    /// `HOST[:PORT][/PATH]`.
    pub registry: String,
    /// The user name.
    pub user: String,
    /// The password.
    pub password: SecretBytes,
}

/// An image tag, as one project sees it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Tag {
    /// The project whose logins apply.
    pub project: Name,
    /// The reference.
    pub image: String,
}

/// The state of a service's tag.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Comparison {
    /// The reference, as it was submitted.
    pub image: String,
    /// The reference by digest that the service runs, unless it uses a machine's own image.
    pub deployed: Option<String>,
    /// The one that the registry has now.
    pub latest: String,
    /// Whether that has failed or was rolled back, so that no automatic update deploys it.
    pub rejected: bool,
}
