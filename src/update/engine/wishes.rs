//! What a person can ask of the updater beside an update: forgetting one, also that it
//! failed, and going back.

use proa_base::cluster_version::{ClusterVersion, Feature};
use proa_update_model::{engine::Target, error_code::ErrorCode, failure::Failure, kept::Rollback};

use crate::daemon::{Updater, now_unix_s};
use crate::error::{Error, file};
use crate::install::{self, Slot};

impl Updater {
    /// Makes what was staged unbootable again, or lets what runs boot next again.
    pub(crate) fn withdraw(&mut self) -> Result<(), Error> {
        let (slots, running) = self.slots()?;
        let running = slots[running].number;
        if let Some(rollback) = &self.kept.rollback {
            // The other slot has its proof back: it is what this one may fall back to.
            install::mark_good(&*self.medium, &self.disk, rollback.slot)?;
            install::return_to(&*self.medium, &self.disk, running)?;
            self.kept.failures.forget(&self.record.root_hash);
            self.kept.rollback = None;
        }
        let staged = self.kept.installed.as_ref().map(|installed| installed.slot);
        if let Some(slot) = slots.iter().find(|slot| Some(slot.number) == staged && slot.number != running) {
            install::retire(&*self.medium, &self.disk, slot.number)?;
        }
        self.kept.installed = None;
        self.kept.transfer = None;
        // A clock that was once years ahead makes every release look expired; where it
        // is not ahead, what is kept stands against one that is set back.
        let now = i64::try_from(now_unix_s()).unwrap_or(0);
        for time in [&mut self.kept.latest_unix_s, &mut self.kept.last_checked_unix_s] {
            if *time > now {
                *time = 0;
            }
        }
        // What is to boot is decided by now, also on a full /var.
        self.keep_or_tell();
        Ok(())
    }

    /// Forgets what failed on this machine, so that it is taken again when it is offered.
    /// What store and server hold against it stays in force; so a failure that the store
    /// has not heard of yet is not forgotten.
    pub(crate) fn forget_failures(&mut self) -> Result<(), Error> {
        let before = self.kept.failures.clone();
        for Failure { version, root_hash, is_to_store, .. } in before.iter() {
            match is_to_store {
                true => tracing::warn!(
                    "version {version} remains blocked: its failure has not been reported to the store yet"
                ),
                false => self.kept.failures.forget(root_hash),
            }
        }
        if self.kept.failures == before {
            return Ok(());
        }
        self.keep().inspect_err(|_| self.kept.failures = before)
    }

    /// Lets the other slot boot next, if it has shown once that it is good. It has to
    /// show it again: meanwhile its blocks may have rotted. What runs is not
    /// installed again by itself.
    pub(crate) async fn roll_back(&mut self) -> Result<Target, Error> {
        let refuse = |text: &str| Error::Policy { code: ErrorCode::IgnoredPolicy, text: text.to_owned() };
        let (slots, running) = self.slots()?;
        let running = slots[running].number;
        let is_other = |slot: &&Slot| slot.number != running;
        let other =
            slots.iter().filter(is_other).find(|slot| slot.flags.successful() && slot.flags.bootable());
        let Some(slot) = other else {
            return Err(refuse("the other slot contains no system that has booted successfully"));
        };
        let file = std::fs::File::open(self.disk.path()).map_err(file("open", self.disk.path()))?;
        let there = proa_update_disk::seal::superblock(&file, slot.start)
            .map_err(|error| refuse(&error.to_string()))?;
        if there.root_hash == self.record.root_hash {
            return Err(refuse("the other slot contains the same system as the running one"));
        }
        let version = self.kept.versions.get(&there.root_hash.to_string()).cloned().unwrap_or_default();
        let cluster_version =
            self.kept.cluster_versions.get(&there.root_hash.to_string()).copied().unwrap_or_default();
        self.keep_features(cluster_version).await?;
        self.trust(&there.root_hash, (!version.is_empty()).then_some(cluster_version)).await?;
        let target = Target { version, root_hash: there.root_hash, size_bytes: 0 };
        let before = self.kept.clone();
        self.remember_failure("it was rolled back manually", false);
        self.kept.installed = None;
        self.kept.transfer = None;
        self.kept.rollback = Some(Rollback {
            version: target.version.clone(),
            root_hash: target.root_hash,
            slot: slot.number,
            boot_id: self.boot_id.clone(),
        });
        // It is remembered before the flags are changed: whatever cuts in between, a
        // machine that went back does not install again what it went back from.
        let done = self.keep().and_then(|()| install::try_again(&*self.medium, &self.disk, slot.number));
        if let Err(error) = done {
            self.kept = before;
            // The error that is told is the one that led here.
            let _ = self.keep();
            return Err(error);
        }
        tracing::info!("a manual rollback is waiting for a reboot");
        Ok(target)
    }

    /// Refuses a release that lacks a feature in use. Without the store it refuses nothing, because the store may be
    /// the reason for going back.
    pub(crate) async fn keep_features(&self, target: ClusterVersion) -> Result<(), Error> {
        let in_use = self.store.features().await.unwrap_or_default();
        let check =
            |(name, needs): &(String, ClusterVersion)| Feature { name, needs: *needs }.check_rollback(target);
        in_use
            .iter()
            .try_for_each(check)
            .map_err(|text| Error::Policy { code: ErrorCode::IgnoredPolicy, text })
    }

    fn remember_failure(&mut self, reason: &str, is_to_store: bool) {
        self.kept.failures.remember(Failure {
            version: self.record.version.clone(),
            root_hash: self.record.root_hash,
            reason: reason.to_owned(),
            kernel_log: String::new(),
            unix_s: now_unix_s(),
            is_to_store,
        });
    }
}
