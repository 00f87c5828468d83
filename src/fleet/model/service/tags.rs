//! The choice, for each image tag of a submission, between the digest that the project runs and a new pull.

use std::collections::{BTreeMap, BTreeSet};

use super::catalog::Catalog;
use super::container::PullPolicy;
use super::name::Name;
use super::records::Version;
use super::spec::Spec;
use super::submit::Submission;
use super::template;

/// The image of a service, if a registry decides what it stands for.
pub fn movable(spec: &Spec) -> Option<String> {
    template::image(spec)
        .filter(|(image, policy)| *policy != PullPolicy::Never && !image.contains('@'))
        .map(|it| it.0)
}

/// A version's tag, and the reference by digest that it was resolved to.
pub fn pinned(version: &Version) -> Option<(String, &String)> {
    Some((movable(&version.spec)?, version.image.as_ref().filter(|it| it.contains('@'))?))
}

/// The note for a version that runs a machine's own copy of a registry's image, because the pull has failed.
pub(super) fn fallback_note(version: &Version) -> Option<String> {
    let tag = movable(&version.spec).filter(|it| version.image.as_ref() == Some(it))?;
    // Any other name may be that of an image that was built on the machine.
    let is_remote = tag.split_once('/').is_some_and(|(host, _)| host.contains(['.', ':']));
    is_remote.then(|| {
        format!("{tag} could not be pulled, so it runs the copy that a machine had; see fleetctl outdated")
    })
}

/// The tags of one submission.
pub(super) struct Tags {
    /// Those that one service resolves again, and so all do.
    refreshed: BTreeSet<String>,
    /// The digests of the project's newest versions.
    deployed: BTreeMap<String, String>,
}

impl Tags {
    pub fn of(catalog: &Catalog, Submission { stack, options }: &Submission) -> Self {
        let is_refreshed = |name: &Name, spec: &Spec| {
            let has_failed =
                catalog.services.get(name).is_some_and(|it| it.is_deploying() && it.failure.is_some());
            options.pull || has_failed || template::image(spec).is_some_and(|it| it.1 == PullPolicy::Always)
        };
        let refreshed = stack.services.iter().filter(|(name, it)| is_refreshed(name, &it.spec));
        let services = catalog.services_of(&stack.name).filter(|(_, it)| !it.removing);
        let mut targets = Vec::from_iter(
            services.filter_map(|(name, _)| catalog.target(name)).filter(|it| !it.spec.one_off),
        );
        targets.sort_by_key(|it| it.submission);
        Self {
            refreshed: refreshed.filter_map(|(_, it)| movable(&it.spec)).collect(),
            deployed: targets
                .into_iter()
                .filter_map(pinned)
                .map(|(tag, digest)| (tag, digest.clone()))
                .collect(),
        }
    }

    pub fn is_refreshed(&self, spec: &Spec) -> bool {
        movable(spec).is_some_and(|it| self.refreshed.contains(&it))
    }

    /// The digest that other services of the project run for a tag that is not resolved again.
    pub fn deployed(&self, spec: &Spec) -> Option<String> {
        self.deployed.get(&movable(spec).filter(|it| !self.refreshed.contains(it))?).cloned()
    }
}
