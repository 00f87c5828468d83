//! Showing that a boot is good, giving it up in time, and finding out afterwards
//! why one failed.

use std::{fs, time::Duration};

use proa_update_model::{
    boot_record::{Attempt, Stage},
    engine::State,
    error_code::ErrorCode,
    failure::{Failure, Traces, explain},
    health::{Observation, Rules, Verdict, Watch, unit_reasons},
    kept::Installed,
    omaha::{self, EventResult, EventType},
};
use zbus::Connection;

use crate::{
    baseline::Comparison,
    daemon::{Updater, now_unix_s},
    error::Error,
    install, state, systemd, watchdog,
};

/// Between two looks at the machine's health.
const LOOK_EVERY: Duration = Duration::from_secs(2);
/// What an orderly reboot may take before the kernel is told directly: longer than units may
/// take to stop, at the end of which systemd forces it (`JobTimeoutSec=30min` of reboot.target).
const ORDERLY_REBOOT: Duration = Duration::from_secs(35 * 60);
/// Most bytes of an attempt's notes.
const ATTEMPT_BYTES_MAX: usize = 64 << 10;
/// Most bytes of a kernel's last words.
const LOG_BYTES_MAX: usize = 64 << 10;
/// How much of them is kept with a failure.
const LOG_TAIL_CHARACTERS: usize = 4000;

impl Updater {
    /// Watches until this boot is good, and marks it so; reboots the machine when
    /// its time is over. A first boot has no update to compare.
    pub(crate) async fn prove(&mut self, update: Option<&Installed>) -> Result<(), Error> {
        self.is_on_trial = true;
        let rules = Rules { good_after: self.config.good_after, deadline: self.config.boot_deadline };
        let mut watch = Watch::default();
        let mut bus = None;
        let mut noted = String::new();
        let mut comparison = update.map(|it| Comparison::new(it.baseline.clone()));
        loop {
            let mut missing = self.missing(&mut bus).await;
            if let (true, Some(comparison), Some(bus)) = (missing.is_empty(), &mut comparison, &bus) {
                let regressions = comparison.regressions(bus, &self.config).await;
                missing =
                    regressions.unwrap_or_else(|error| vec![format!("systemd is not responding: {error}")]);
            }
            match watch.see(rules, &Observation { at: self.since_unlock(), missing: missing.clone() }) {
                Verdict::Good => {
                    install::mark_good(&*self.medium, &self.disk, self.record.slot)?;
                    self.is_on_trial = false;
                    tracing::info!(
                        "version {} is healthy; marked the boot as successful",
                        self.record.version
                    );
                    self.last_error.clear();
                    // Nobody asks for the notes of a good boot.
                    let _ = fs::remove_file(self.attempt_path());
                    return Ok(());
                }
                Verdict::Wait(_) => {
                    let detail = missing.join("; ");
                    if detail != noted {
                        self.note(&detail);
                        self.last_error = match detail.as_str() {
                            "" => String::new(),
                            detail => format!("the boot health check has not passed yet: {detail}"),
                        };
                        self.show(&State::Idle);
                        noted = detail;
                    }
                }
                Verdict::Bad(why) => {
                    tracing::error!("rolling back version {}: {why}", self.record.version);
                    self.note(&format!(
                        "the boot health check timed out after {} s: {why}",
                        self.since_unlock().as_secs()
                    ));
                    self.is_on_trial = false;
                    // It has another try if the updater was restarted in the meantime.
                    if let Err(error) = self.set_tries(0) {
                        tracing::warn!("{}", proa_base::cli::chain(&error));
                    }
                    give_up(bus.as_ref()).await;
                }
            }
            watchdog::sleep(LOOK_EVERY).await;
        }
    }

    /// The updater is told to end. When a release is on trial that is mostly somebody who
    /// restarts the machine: no word against the release, which starts once more. Only once,
    /// for a release may restart the machine by itself; and not where the person may do it
    /// to be rid of a release that does not run well.
    pub(crate) fn end(&mut self) {
        let may_be_good =
            self.is_on_trial && !self.has_failed_unit && self.since_unlock() < self.config.boot_deadline;
        let Some(installed) = self.kept.installed.as_mut().filter(|_| may_be_good) else { return };
        if installed.is_tried_again {
            return;
        }
        installed.is_tried_again = true;
        match self.keep().and_then(|()| self.set_tries(install::TRIES)) {
            Ok(()) => {
                tracing::info!(
                    "version {} gets one more boot attempt to pass the health check",
                    self.record.version
                )
            }
            Err(error) => tracing::warn!("{}", proa_base::cli::chain(&error)),
        }
    }

    /// The time of this boot without its wait for the disk's key, which says nothing about the release.
    pub(crate) fn since_unlock(&self) -> Duration {
        since_boot().saturating_sub(Duration::from_secs(self.record.locked_s))
    }

    fn set_tries(&self, tries: u8) -> Result<(), Error> {
        install::set_tries(&*self.medium, &self.disk, self.record.slot, tries)
    }

    /// What is not well, asking everybody anew.
    async fn missing(&mut self, bus: &mut Option<Connection>) -> Vec<String> {
        let mut missing = match self.unit_states(bus).await {
            Ok(states) => {
                self.has_failed_unit = states.iter().any(|(_, state)| state == "failed");
                unit_reasons(states.iter().map(|(unit, state)| (unit.as_str(), state.as_str())))
            }
            Err(error) => {
                *bus = None;
                vec![format!("systemd is not responding: {error}")]
            }
        };
        if self.config.knows_store
            && let Err(error) = self.store.check().await
        {
            missing.push(format!("the store is not responding: {error}"));
        }
        missing
    }

    async fn unit_states(&self, bus: &mut Option<Connection>) -> zbus::Result<Vec<(String, String)>> {
        let socket = self
            .config
            .bus
            .as_deref()
            .ok_or(zbus::Error::Failure("no D-Bus socket is configured".to_owned()))?;
        let connection = match bus {
            Some(connection) => connection,
            None => bus.insert(systemd::connect(socket).await?),
        };
        systemd::states(connection, &self.config.health_units).await
    }

    fn attempt_path(&self) -> std::path::PathBuf {
        self.config.boot_folder.join("attempt.json")
    }

    /// Writes down how far this boot came, for the one after it.
    fn note(&self, detail: &str) {
        let attempt = Attempt {
            version: self.record.version.clone(),
            root_hash: self.record.root_hash,
            slot: self.record.slot,
            stage: Stage::HealthCheck,
            detail: detail.to_owned(),
            unix_ms: now_unix_s() * 1000,
        };
        let bytes = serde_json::to_vec(&attempt).expect("text and numbers always have a JSON form");
        if let Err(error) = proa_base::file::replace(&self.attempt_path(), &bytes) {
            tracing::warn!("cannot write {}: {error}", self.attempt_path().display());
        }
    }

    /// The machine is back on the old release: says why, remembers it, and sees to
    /// it that store and server hear of it.
    pub(crate) fn fell_back(&mut self, installed: &Installed) -> Result<(), Error> {
        // Notes that cannot be read are none.
        let attempt = state::read(&self.attempt_path(), ATTEMPT_BYTES_MAX).unwrap_or_default();
        let attempt = attempt.and_then(|bytes| serde_json::from_slice::<Attempt>(&bytes).ok());
        let attempt = attempt.filter(|attempt| attempt.root_hash == installed.root_hash);
        let stage = attempt.as_ref().map(|attempt| match attempt.stage {
            Stage::Init => "init",
            Stage::Userspace => "userspace",
            Stage::HealthCheck => "health-check",
        });
        let notes = stage.zip(attempt.as_ref().map(|attempt| attempt.detail.as_str()));
        let refusal = self.record.refusals.iter().find(|refusal| refusal.slot == installed.slot);
        let refusal = refusal.map(|refusal| refusal.why.as_str());
        let kernel = self.last_words();
        let reason = explain(&Traces { refusal, attempt: notes, kernel: &kernel });
        let end = kernel.char_indices().rev().nth(LOG_TAIL_CHARACTERS - 1).map_or(0, |(at, _)| at);
        tracing::warn!("version {} failed: {reason}", installed.version);
        self.kept.failures.remember(Failure {
            version: installed.version.clone(),
            root_hash: installed.root_hash,
            reason: reason.clone(),
            // The file gives way to those of later boots.
            kernel_log: kernel[end..].to_owned(),
            unix_s: now_unix_s(),
            is_to_store: true,
        });
        self.kept.report(&omaha::Event {
            kind: EventType::UPDATE_COMPLETE,
            result: EventResult::ERROR,
            error_code: Some(ErrorCode::Rollback.number()),
            previous_version: self.record.version.clone(),
            failed_version: installed.version.clone(),
            reason,
            ..omaha::Event::default()
        });
        // It is remembered before the slot that shows it is changed. That one does not
        // boot any more as it is.
        if self.keep_or_tell() {
            install::retire(&*self.medium, &self.disk, installed.slot)?;
            self.kept.installed = None;
            self.kept.transfer = None;
        }
        Ok(())
    }

    /// What the kernel said before the restart that led to this boot.
    fn last_words(&self) -> String {
        let path = self.record.log.as_ref().map(|name| self.config.boot_folder.join(name));
        let bytes = path.and_then(|path| state::read(&path, LOG_BYTES_MAX).ok().flatten());
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    }
}

/// A failure as `LastFailure` tells it.
pub(crate) fn failure_json(failure: &Failure) -> String {
    serde_json::json!({
        "version": failure.version,
        "root_hash": failure.root_hash.to_string(),
        "reason": failure.reason,
        "unix_s": failure.unix_s,
        "kernel_log": failure.kernel_log,
    })
    .to_string()
}

/// Time since the kernel's start.
pub(crate) fn since_boot() -> Duration {
    let mut time = libc::timespec { tv_sec: 0, tv_nsec: 0 };
    // SAFETY: the kernel fills the struct that is handed in.
    unsafe { libc::clock_gettime(libc::CLOCK_BOOTTIME, &mut time) };
    Duration::new(time.tv_sec as u64, time.tv_nsec as u32)
}

/// Restarts the machine; does not return unless even the kernel refuses.
async fn give_up(bus: Option<&Connection>) {
    if let Some(bus) = bus
        && systemd::reboot(bus).await.is_ok()
    {
        watchdog::sleep(ORDERLY_REBOOT).await;
    }
    // SAFETY: system calls without memory of ours. What is not written by now is
    // written by sync(2).
    unsafe {
        libc::sync();
        libc::reboot(libc::RB_AUTOBOOT);
    }
}
