//! The execution of one action of the agent's plan.

use std::collections::BTreeMap;

use proa_fleet_model::service::unit_usage::render_with_disks;
use proa_fleet_model::{agent::Action, quadlet::is_container, unit_name::UnitName};

use super::{Agent, Error};
use crate::{schedule::Schedule, systemd, units_dir::OnDisk};

impl<M: systemd::ServiceManager> Agent<M> {
    pub(super) async fn act(
        &mut self,
        action: &Action,
        schedule: &Schedule,
        on_disk: &BTreeMap<UnitName, OnDisk>,
    ) -> Result<(), Error> {
        match action {
            Action::Stop(name) => self.systemd.stop(name.as_str()).await?,
            Action::ResetFailed(name) => self.systemd.reset_failed(name.as_str()).await?,
            Action::Remove(name) => {
                // `KillMode=` may have spared some of it, for a restart. This is its end.
                match self.systemd.kill(name.as_str()).await {
                    Err(systemd::Error::Refused { .. }) => {}
                    other => other?,
                }
                self.unlink(name).await?;
                self.dir.remove_file(name)?;
                // Last: as long as it is there the removal is found unfinished.
                self.dir.remove_record(name)?;
                self.reload_due |= !self.postponed.remove(name);
            }
            Action::Forget(name) => self.dir.remove_record(name)?,
            Action::Write(name, hash) => {
                let file = schedule.files.get(hash).expect("a schedule holds the files of its units");
                let text = if is_container(name, file) {
                    self.generator.generate(name, file).await?
                } else {
                    render_with_disks(file)
                };
                if on_disk.get(name).is_some_and(|on_disk| on_disk.has_file) {
                    self.unlink(name).await?;
                }
                self.dir.write(name, text.as_bytes())?;
                self.reload_due |= !self.postponed.write(name, file) || on_disk.contains_key(name);
                let path = self.dir.file(name).display().to_string();
                self.systemd.link(&path).await?;
                if file.has_install_section() {
                    self.systemd.enable(&path).await?;
                }
            }
            Action::Reload => self.reload().await?,
            Action::Start(name, launched) => {
                self.support.prepare_start(name, schedule).map_err(Error::Prerequisite)?;
                match self.systemd.start(name.as_str()).await {
                    // systemd finds new files by the modification time of their directory, which is coarse.
                    Err(systemd::Error::Refused { .. }) if self.postponed.is_pending() => {
                        self.reload().await?;
                        self.systemd.start(name.as_str()).await?;
                    }
                    other => other?,
                }
                self.dir.write_record(name, launched)?;
            }
            Action::Adopt(name, launched) => self.dir.write_record(name, launched)?,
        }
        Ok(())
    }

    pub(super) async fn reload(&mut self) -> Result<(), Error> {
        self.systemd.reload().await?;
        self.reload_due = false;
        self.postponed.reloaded();
        Ok(())
    }

    /// Takes the links to a unit away; there may be none.
    async fn unlink(&mut self, name: &UnitName) -> Result<(), Error> {
        match self.systemd.disable(name.as_str()).await {
            Err(systemd::Error::Refused { text, .. }) => {
                tracing::debug!("{name} had no symlinks to remove: {text}");
                Ok(())
            }
            other => Ok(other?),
        }
    }
}
