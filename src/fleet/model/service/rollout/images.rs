//! The resolution of a version's image. The first service of a release that pulls a tag decides for all.

use super::Rollout;
use crate::service::records::{CatalogKey, Cause, Phase, Version};
use crate::service::release::{self, Release};
use crate::service::{tags, volumes};

impl<'a> Rollout<'_, 'a> {
    /// The release that shares a version's tag, with that tag.
    fn sharing(&self, version: u32) -> Option<(u32, &'a Release, String)> {
        let (number, release) = self.catalog.latest_release(&self.stored.stack)?;
        release.services.get(self.name).filter(|it| it.digest.is_none() && it.version <= version)?;
        Some((number, release, tags::movable(&self.version(version).spec)?))
    }

    /// Gives the target the digest that another service has resolved. Returns whether it did.
    pub(super) fn adopt_digest(&mut self) -> bool {
        let of = self.record.target;
        let shared = self.sharing(of).filter(|_| self.target().image.is_none());
        let Some(digest) = shared.and_then(|(_, release, tag)| release.digests.get(&tag)) else {
            return false;
        };
        self.store_resolved(of, &Version { image: Some(digest.clone()), ..self.target().clone() });
        true
    }

    /// Returns whether the version is discarded, because it only checked for a new image.
    fn store_resolved(&mut self, of: u32, version: &Version) -> bool {
        let key = CatalogKey::Version(self.name.clone(), of);
        self.log(format!("version {of} uses the image {}", version.image.as_deref().unwrap_or_default()));
        let is_same = |stable| stable != of && self.version(stable).image == version.image;
        let is_discarded = version.cause == Cause::Pull && self.record.stable.is_some_and(is_same);
        if is_discarded {
            self.return_to_stable();
        }
        // Otherwise its last replica takes it along.
        match is_discarded && self.replicas.values().all(|it| it.version != of) {
            true => self.writes.delete(key),
            false => self.writes.put(key, version),
        }
        is_discarded
    }

    /// Takes the result of a replica's pull.
    pub(super) fn resolve_image(&mut self, number: u32, image: &str, declared: Option<&[String]>) {
        let of = self.replicas[&number].version;
        let mut version = Version { inspected: declared.is_some(), ..self.version(of).clone() };
        let shared = self.sharing(of).filter(|_| version.image.is_none() && image.contains('@'));
        if let Some((number, release, tag)) = shared {
            let mut release = release.clone();
            release.digests.insert(tag, image.to_owned());
            self.writes.append(release::write(self.catalog, &self.stored.stack, number, &release));
        }
        version.image.get_or_insert_with(|| image.to_owned());
        let names = (&self.stored.stack, self.name);
        volumes::image::add(&mut version, names, self.record.replicas, declared.unwrap_or_default());
        if self.store_resolved(of, &version) {
            self.stop(number, "the image has not changed");
        } else if version.spec != self.version(of).spec {
            self.stop(number, "its image has volumes, which decide its machine");
            self.is_version_stale = true;
        }
    }

    /// Whether a scheduled job needs a replica between its runs, which only pulls its new image.
    pub(super) fn must_resolve(&self) -> bool {
        let target = self.target();
        target.spec.schedule.is_some()
            && self.is_idle()
            && self.record.is_deploying()
            && target.image.is_none()
            && tags::movable(&target.spec).is_some()
    }

    /// Counts a job's completed replicas as those of the version that a rollback has returned to. Returns whether
    /// there were any.
    pub(super) fn skip_run(&mut self) -> bool {
        let target = self.record.target;
        let earlier =
            self.replicas.iter().filter(|(_, it)| it.phase == Phase::Completed && it.version != target);
        let earlier =
            Vec::from_iter(earlier.filter(|_| self.record.skipped_run == Some(target)).map(|it| *it.0));
        for number in &earlier {
            if let Some(replica) = self.replicas.get_mut(number).filter(|_| !self.writes.is_full()) {
                replica.version = target;
                self.writes.put(CatalogKey::Replica(self.name.clone(), *number), replica);
            }
        }
        !earlier.is_empty()
    }
}
