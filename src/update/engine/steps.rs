//! The steps of an update: what the state machine's effects are.

use std::time::Duration;

use proa_update_model::{
    engine::{self, Effect, Event, State, Target},
    error_code::ErrorCode,
    failure::Failure,
    kept::{Installed, Kept, Transfer},
    omaha::{self, EventResult, EventType},
    payload::{Checkpoint, rsa::PublicKey},
    slots::SlotFlags,
};
use tokio::sync::watch;

use crate::{
    bus::Status,
    daemon::{Updater, keep, now_unix_s},
    download::{self, Progress},
    error::{Error, file},
    install::{self, Slot},
    offer::{Answer, Asker, Offer},
    settings::Config,
    state, watchdog,
};

/// Most bytes of a payload key.
const KEY_BYTES_MAX: usize = 64 << 10;

/// A machine that is not heard of after its restart may be late. For so many seconds what is
/// installed waits for it, instead of being fetched again.
const LATE_S: u64 = 60 * 60;

/// Extra watchdog time to flush and read back a slot: 1 GiB at 1 MiB/s.
const READ_BACK_ALLOWANCE: Duration = Duration::from_secs(17 * 60);

impl Updater {
    pub(crate) async fn perform(&mut self, effect: &Effect, state: &State) -> Result<Event, Error> {
        watchdog::progress();
        match effect {
            Effect::AskServer => self.ask_server().await,
            Effect::Retire => self.retire(),
            Effect::Download => self.download().await,
            Effect::ReadBack => self.read_back().await,
            Effect::Seal => {
                let slot = self.passive()?;
                let matched = self.matched.take().expect("it was read back");
                self.sealed = Some(install::seal(&*self.medium, &slot, &matched)?);
                Ok(Event::Sealed)
            }
            Effect::Activate => self.activate(state).await,
            Effect::Withdraw => self.withdraw().map(|()| Event::Withdrawn),
            Effect::AskAgain => self.ask_again().await,
            Effect::Reconsider => Ok(self.reconsider().await),
            Effect::Report(trouble) => {
                self.report_trouble(trouble).await;
                Ok(Event::Reported)
            }
        }
    }

    pub(crate) fn asker(&self) -> Asker<'_> {
        let Self { config, record, boot_id, kept, whole_only, wanted, .. } = self;
        let (aleph_version, whole_only, wanted) = (&kept.aleph_version, *whole_only, wanted.as_ref());
        let is_staged = kept.installed.as_ref().is_some_and(|installed| installed.is_active);
        Asker { config, record, boot_id, aleph_version, whole_only, wanted, is_staged }
    }

    /// Whether the whole system may do where this error says that a difference does
    /// not: it is to another system, or what it made of the running slot is not what
    /// was signed. From then on no difference is asked for, so this is said once.
    pub(crate) fn gives_differences_up(&mut self, error: &Error) -> bool {
        let is_of_a_difference = match error {
            Error::OtherSystem => true,
            Error::Apply { .. } | Error::ReadBack { .. } => {
                self.offer.as_ref().is_some_and(|offer| offer.is_difference)
            }
            _ => false,
        };
        if !is_of_a_difference || self.whole_only {
            return false;
        }
        let why = proa_base::cli::chain(error);
        tracing::warn!("the delta does not match the running version; falling back to a full update: {why}");
        self.whole_only = true;
        true
    }

    pub(crate) fn passive(&self) -> Result<Slot, Error> {
        let (slots, running) = self.slots()?;
        let flags: Vec<SlotFlags> = slots.iter().map(|slot| slot.flags).collect();
        Ok(slots[engine::passive(&flags, running)?])
    }

    /// Asks, and tells what the server does not know yet.
    async fn ask(&mut self) -> Result<Answer, Error> {
        let reports: Vec<omaha::Event> = self.kept.reports.iter().map(Into::into).collect();
        let by_person = std::mem::take(&mut self.by_person);
        let mut http = self.http.clone();
        let answer = self.asker().ask(&mut http, reports, by_person).await;
        self.http = http;
        let answer = answer?;
        self.kept.reports.clear();
        self.kept.last_checked_unix_s = now_unix_s() as i64;
        self.poll_after = match &answer {
            Answer::Nothing { poll_after, .. } => *poll_after,
            Answer::Something(update) => {
                update.poll_interval_s.map(|seconds| Duration::from_secs(seconds.into()))
            }
        };
        Ok(answer)
    }

    async fn ask_server(&mut self) -> Result<Event, Error> {
        let passive = self.passive()?;
        let update = match self.ask().await? {
            Answer::Nothing { reason, .. } => {
                self.failures = 0;
                if let Some(wanted) = &self.wanted {
                    let why = if reason.is_empty() { "no reason was reported" } else { &reason };
                    self.trouble = format!("the update server does not offer version {wanted}: {why}");
                }
                self.keep()?;
                return Ok(Event::NoUpdate);
            }
            Answer::Something(update) => update,
        };
        let mut kept = self.kept.clone();
        let source_bytes = self.running_data_bytes();
        let checked = self.asker().check(&update, &mut kept, source_bytes);
        self.kept = kept;
        // What was a key once must not count again, whatever becomes of the offer.
        self.keep()?;
        let offer = checked?;
        self.refuse_failed(&offer).await?;
        self.keep_features(offer.cluster_version).await?;
        if !offer.unlocks_luks2
            && proa_update_disk::Slots::find(self.disk.clone())?.is_some_and(|it| it.is_encrypted())
        {
            let text = format!("version {} cannot unlock this machine's encrypted disk", offer.version);
            return Err(Error::Policy { code: ErrorCode::IgnoredPolicy, text });
        }
        if offer.expected.slot_bytes > passive.bytes {
            let text = format!(
                "the release needs {} bytes, but the slot has only {}",
                offer.expected.slot_bytes, passive.bytes
            );
            return Err(Error::Policy { code: ErrorCode::IgnoredPolicy, text });
        }
        let target = target_of_offer(&offer);
        tracing::info!("version {} is available ({} bytes)", offer.version, offer.expected.size_bytes);
        self.offer = Some(offer);
        Ok(Event::Offered(target))
    }

    /// Bytes of the running system's data area, which differences are to.
    fn running_data_bytes(&self) -> u64 {
        let start = self.slots().map(|(slots, running)| slots[running].start);
        let open = || std::fs::File::open(self.disk.path());
        match (start, open()) {
            (Ok(start), Ok(file)) => {
                proa_update_disk::seal::superblock(&file, start).map_or(0, |superblock| superblock.offset())
            }
            _ => 0,
        }
    }

    async fn refuse_failed(&self, offer: &Offer) -> Result<(), Error> {
        let root_hash = &offer.expected.root_hash;
        let version = &offer.version;
        let why = match self.kept.failures.of(root_hash) {
            Some(Failure { reason, .. }) => {
                format!(
                    "it failed on this machine: {reason}; to retry, run update_engine_client -reset_status"
                )
            }
            // A store that does not answer stops no download: it is asked again
            // before the reboot.
            None => match self.store.verdict_on(&version.to_string(), root_hash, 0).await.unwrap_or_default()
            {
                Some(why) => format!("{why}; to retry, run locksmithctl clear {version}"),
                None => return Ok(()),
            },
        };
        let text = format!("not reinstalling version {version}: {why}");
        Err(Error::Policy { code: ErrorCode::IgnoredPolicy, text })
    }

    /// Whether the server still stands by what was staged: it may have failed in another
    /// cluster, or be halted by a person.
    async fn ask_again(&mut self) -> Result<Event, Error> {
        // To go back is a person's decision; nothing was installed for it.
        let staged = self.kept.installed.as_ref().map(|installed| installed.version.clone());
        let Some(staged) = staged.filter(|_| self.config.server.is_some()) else { return Ok(Event::Sound) };
        self.wanted = staged.parse().ok();
        let answer = self.ask().await?;
        self.failures = 0;
        self.keep()?;
        match answer {
            Answer::Nothing { reason, is_withdrawn: true, .. } => {
                tracing::warn!("canceled the pending update to version {staged}: {reason}");
                Ok(Event::Condemned)
            }
            Answer::Nothing { .. } | Answer::Something(_) => Ok(self.reconsider().await),
        }
    }

    /// Whether what was staged has failed on another machine since.
    async fn reconsider(&self) -> Event {
        let Some(installed) = &self.kept.installed else { return Event::Sound };
        let version = &installed.version;
        let slots = install::slots(&self.disk).unwrap_or_default();
        let slots: Vec<_> = slots.iter().map(|slot| (slot.number, slot.flags)).collect();
        if !slots.is_empty() && !engine::boots_next(&slots, installed.slot) {
            tracing::warn!(
                "canceled the pending update to version {version}: another slot now has a higher priority"
            );
            return Event::Condemned;
        }
        // A store that does not answer condemns nothing. It is asked again, and before
        // the reboot by locksmithd.
        match self.store.verdict_on(version, &installed.root_hash, LATE_S).await.unwrap_or_default() {
            None => Event::Sound,
            Some(why) => {
                tracing::warn!("canceled the pending update to version {version}: {why}");
                Event::Condemned
            }
        }
    }

    fn retire(&mut self) -> Result<Event, Error> {
        let slot = self.passive()?;
        let offer = self.offer.as_ref().expect("it was offered");
        let checkpoint = download::checkpoint(&self.kept, offer, slot.number);
        install::retire(&*self.medium, &self.disk, slot.number)?;
        self.kept.installed = None;
        self.kept.transfer = Some(Transfer {
            version: offer.version.clone(),
            root_hash: offer.expected.root_hash,
            payload_sha256: offer.expected.sha256,
            slot: slot.number,
            checkpoint,
        });
        self.keep()?;
        Ok(Event::Retired)
    }

    async fn download(&mut self) -> Result<Event, Error> {
        let (slots, running) = self.slots()?;
        let slot = self.passive()?;
        let offer = self.offer.clone().expect("it was offered");
        let key = offer.payload_key.clone().map_or_else(|| read_key(&self.config), Ok)?;
        let checkpoint = self.kept.transfer.as_ref().and_then(|transfer| transfer.checkpoint.clone());
        self.say(EventType::DOWNLOAD_STARTED, EventResult::SUCCESS, &offer).await;
        let mut keeper =
            Keeper { config: &self.config, kept: &mut self.kept, status: &self.status, offer: &offer };
        let mut transfer = download::Transfer {
            offer: &offer,
            medium: &self.medium,
            slot,
            running: slots[running],
            http: &mut self.http,
        };
        let done = transfer.run(key, checkpoint, &mut keeper).await;
        if done.as_ref().is_err_and(|error| !error.is_resumable()) {
            // What is wrong with it will be so again.
            self.kept.transfer = None;
            self.keep()?;
        }
        self.pipeline = Some(done?);
        self.say(EventType::DOWNLOAD_FINISHED, EventResult::SUCCESS, &offer).await;
        Ok(Event::Written)
    }

    async fn read_back(&mut self) -> Result<Event, Error> {
        let pipeline = self.pipeline.take().expect("it was handed everything");
        watchdog::progress_after(READ_BACK_ALLOWANCE);
        match pipeline.finish().await {
            Ok(matched) => {
                self.matched = Some(matched);
                Ok(Event::DataMatched)
            }
            Err(error) => {
                // Neither the data nor the checkpoint is worth anything.
                self.kept.transfer = None;
                self.keep()?;
                Err(error)
            }
        }
    }

    async fn activate(&mut self, state: &State) -> Result<Event, Error> {
        let target = state.target().expect("something is being installed");
        let sealed = self.sealed.take().expect("it was sealed");
        self.trust(&target.root_hash, self.offer.as_ref().map(|it| it.cluster_version)).await?;
        let baseline = crate::baseline::take(&self.config).await;
        let installed = Installed {
            version: target.version.clone(),
            root_hash: target.root_hash,
            slot: sealed.slot(),
            from_version: self.record.version.clone(),
            boot_id: self.boot_id.clone(),
            is_active: false,
            is_tried_again: false,
            baseline,
        };
        // First who it is, then the flags: a boot must never meet an unknown slot.
        self.kept.installed = Some(installed.clone());
        self.kept.name(&target.root_hash, &target.version, &self.record.root_hash);
        self.keep()?;
        install::activate(&*self.medium, &self.disk, &sealed)?;
        self.note_active(installed);
        self.failures = 0;
        self.keep()?;
        tracing::info!("version {} will be used at the next boot", target.version);
        self.offer = None;
        self.tell_server().await;
        Ok(Event::Activated)
    }

    /// Notes that the flags of what was installed are written. What the server is to hear of that is
    /// kept in the same write, so the server hears it wherever the updater ends.
    pub(crate) fn note_active(&mut self, installed: Installed) {
        if !installed.is_active {
            self.report(EventType::UPDATE_COMPLETE, EventResult::SUCCESS, &installed.version);
            if self.config.is_booted_by_people {
                self.report(EventType::UPDATE_COMPLETE, EventResult::DEFERRED, &installed.version);
            }
        }
        self.kept.installed = Some(Installed { is_active: true, ..installed });
        self.kept.transfer = None;
    }
}

/// Keeps a transfer's place while the updater's parts are lent to it.
struct Keeper<'a> {
    config: &'a Config,
    kept: &'a mut Kept,
    status: &'a watch::Sender<Status>,
    offer: &'a Offer,
}

impl Progress for Keeper<'_> {
    fn at(&mut self, offset: u64) {
        let progress = offset as f64 / self.offer.expected.size_bytes.max(1) as f64;
        self.status.send_if_modified(|status| {
            // A person sees no smaller steps.
            let differs = progress - status.progress >= 0.01 || progress < status.progress;
            if differs {
                status.progress = progress;
            }
            differs
        });
    }

    fn keep(&mut self, checkpoint: Checkpoint) -> Result<(), Error> {
        if let Some(transfer) = &mut self.kept.transfer {
            transfer.checkpoint = Some(checkpoint);
        }
        keep(self.config, self.kept)
    }
}

fn target_of_offer(offer: &Offer) -> Target {
    let Offer { version, expected, .. } = offer;
    Target { version: version.clone(), root_hash: expected.root_hash, size_bytes: expected.size_bytes }
}

fn read_key(config: &Config) -> Result<PublicKey, Error> {
    let path = &config.payload_key;
    let content = |wrong: String| Error::Content { path: path.clone(), wrong };
    let bytes = state::read(path, KEY_BYTES_MAX).map_err(file("read", path))?;
    let bytes = bytes.ok_or_else(|| content("no payload verification key is installed".to_owned()))?;
    PublicKey::from_pem(&String::from_utf8_lossy(&bytes)).map_err(|error| content(error.to_string()))
}
