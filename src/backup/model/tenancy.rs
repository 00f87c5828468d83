//! The backups of some projects. A deployer never gets the target's credentials, and cannot name another target.

use proa_base::projects::Projects;
use proa_base::secret::SecretBytes;
use proa_fleet_model::service::catalog::Catalog;
use proa_fleet_model::service::tenancy::{self, denied};

use crate::VOLUME_FILE;
use crate::api::{Origin, Request};
use crate::records::{Overview, Records};
use crate::target::{Access, Target};

/// The records of the projects' volumes.
pub fn visible(mut records: Records, projects: &Projects) -> Records {
    records.retain(|_, it| it.stack.as_ref().is_some_and(|it| projects.contains(it)));
    for record in records.values_mut() {
        let prefix = format!("{}-", record.stack.as_deref().unwrap_or_default());
        record.volume.users.retain(|it| it.starts_with(&prefix));
        record.replicas.retain(|it| it.starts_with(&prefix));
    }
    records
}

impl Overview {
    /// The part that a caller with these projects may see; all of it for `None`.
    #[must_use]
    pub fn limited(self, projects: Option<&Projects>) -> Self {
        match projects {
            Some(projects) => Self { records: visible(self.records, projects), ..self },
            None => self,
        }
    }
}

impl Access {
    /// The target's address, without anything that opens it.
    #[must_use]
    pub fn without_credentials(self) -> Self {
        let target = Target { location: self.target.location, credentials: Default::default() };
        Self { id: self.id, target, password: SecretBytes::default(), generations: Vec::new() }
    }
}

impl Request {
    /// Checks a deployer's request. Returns the place for the cluster's own access, if it reads the target.
    ///
    /// # Errors
    /// It concerns another project, or the whole cluster.
    pub fn confine(
        &mut self,
        records: &Records,
        catalog: &Catalog,
        projects: &Projects,
    ) -> Result<Option<&mut Access>, String> {
        let check = |repository: &String| {
            let stack = records.get(repository).and_then(|it| it.stack.as_ref()?.parse().ok());
            let stack =
                stack.filter(|it: &proa_fleet_model::service::name::Name| projects.contains(it.as_str()));
            let stack =
                stack.ok_or_else(|| denied(&format!("the backup {repository:.100}"), projects).message)?;
            tenancy::check_project(catalog, &stack, projects).map_err(|it| it.message)
        };
        let check_origin = |Origin { repository, snapshot, .. }: &Origin| {
            // It becomes an argument of restic.
            let is_id = snapshot.id.len() == 64 && snapshot.id.bytes().all(|it| it.is_ascii_hexdigit());
            check(repository).and(
                is_id.then_some(()).ok_or_else(|| "permission denied: expected a snapshot's ID".to_owned()),
            )
        };
        match self {
            Self::Report | Self::Open(None) => Ok(None),
            Self::Run(all) | Self::Verify(all) => all.iter().try_for_each(check).map(|()| None),
            Self::Check(name) | Self::Prune(name) | Self::Accept(name) | Self::Delete(name) => {
                check(name).map(|()| None)
            }
            Self::List(access, name) => check(name).map(|()| Some(access)),
            Self::Read(origin, file) if file == VOLUME_FILE => {
                check_origin(origin).map(|()| Some(&mut origin.access))
            }
            Self::Stage(origin, id, _) | Self::StageEmpty(origin, id, _) => {
                if !catalog
                    .operations
                    .get(id)
                    .is_some_and(|it| tenancy::shows_operation(catalog, it, projects))
                {
                    return Err(denied(&format!("the operation {id}"), projects).message);
                }
                check_origin(origin).map(|()| Some(&mut origin.access))
            }
            Self::RestorePath(origin, source, _) => {
                tenancy::check_source(catalog, source, projects).map_err(|it| it.message)?;
                check_origin(origin).map(|()| Some(&mut origin.access))
            }
            Self::Set(_)
            | Self::Remove
            | Self::Open(Some(_))
            | Self::Read(..)
            | Self::Download(_)
            | Self::Images(_)
            | Self::Import(..) => Err(format!(
                "permission denied: this concerns the whole cluster, and this identity has only the projects {projects}"
            )),
        }
    }
}
