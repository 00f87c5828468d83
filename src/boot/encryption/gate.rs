//! Opens `/var` for a boot whose parameters are confirmed, and closes it again for any other.

use std::path::Path;
use std::sync::{Mutex, PoisonError};

use proa_base::{cmdline::Word, text::printable};
use proa_config::{encryption::UNCONFIRMED, redact::redact};
use proa_update_model::layout;

use super::confirmation::installed_loader;
use super::measurement::Boot;
use super::tools::run;
use super::trust::Trust;
use super::volume::{Credential, Volume};
use super::{About, Result, STATE_NAME};
use crate::mounts::{self, SYSROOT, in_new_root};
use crate::{console, repair, sys};

/// The most differences that fit a response. None may be cut off, because an operator confirms what is shown.
const MAX_SHOWN_BYTES: usize = 4096;

/// The treatment of parameters that are not confirmed yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Unconfirmed {
    Refuse,
    /// An operator wants them, which counts only after a refusal has shown them.
    ConfirmShown,
    /// An operator has put the cluster key next to them.
    Confirm,
}

#[derive(Clone, Default)]
enum State {
    #[default]
    Closed,
    /// Closed again, for this reason.
    Refused(String),
    Open,
}

/// The only way in which a boot opens an existing `/var`. The automatic attempts and the operators share it.
pub struct Gate<'a> {
    pub volume: &'a Volume,
    pub words: &'a [Word],
    pub boot: &'a Boot,
    state: Mutex<State>,
}

impl<'a> Gate<'a> {
    pub fn new(volume: &'a Volume, words: &'a [Word], boot: &'a Boot) -> Self {
        Self { volume, words, boot, state: Mutex::default() }
    }

    /// The result that no further attempt without an operator can change.
    pub fn outcome(&self) -> Option<Result> {
        match &*self.state.lock().unwrap_or_else(PoisonError::into_inner) {
            State::Closed => None,
            State::Refused(reason) => Some(Err(reason.clone())),
            State::Open => Some(Ok(())),
        }
    }

    /// Opens the volume with a credential from `source`, and leaves it unmounted.
    pub fn open(&self, credential: Credential, source: &str, unconfirmed: Unconfirmed) -> Result {
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        if matches!(*state, State::Open) {
            return Ok(());
        }
        self.volume.open(credential, STATE_NAME)?;
        let is_shown = matches!(&*state, State::Refused(reason) if reason.starts_with(UNCONFIRMED));
        let unconfirmed = if unconfirmed == Unconfirmed::ConfirmShown && !is_shown {
            Unconfirmed::Refuse
        } else {
            unconfirmed
        };
        let refusal = match self.while_mounted(|| self.check(unconfirmed)) {
            Ok(None) => {
                *state = State::Open;
                console::say(format_args!("unlocked /var with {source}"));
                return Ok(());
            }
            Ok(Some(differences)) => format!("{UNCONFIRMED} ({differences})"),
            Err(error) => error,
        };
        *state = State::Refused(refusal.clone());
        run(&["cryptsetup", "close", STATE_NAME], "").and(Err(refusal))
    }

    fn while_mounted<T>(&self, work: impl FnOnce() -> Result<T>) -> Result<T> {
        let device = Path::new("/dev/mapper").join(STATE_NAME);
        mounts::state(&device, layout::STATE_FILE_SYSTEM)
            .or_else(|_| repair::mount_state(&device, self.words))
            .about("/var")?;
        let result = work();
        sys::unmount_now(&in_new_root("var")).about("cannot unmount /var").and(result)
    }

    /// The differences for which the boot is refused. Otherwise it is recorded as trusted.
    fn check(&self, unconfirmed: Unconfirmed) -> Result<Option<String>> {
        let old = Trust::load(SYSROOT.as_ref())?;
        let trust =
            old.clone().unwrap_or_else(|| Trust::adopt(self.boot, installed_loader(SYSROOT.as_ref())));
        if let Some(differences) = trust.unconfirmed(self.boot) {
            let shown = printable(&redact(&differences)).into_owned();
            if shown.len() > MAX_SHOWN_BYTES && unconfirmed != Unconfirmed::Confirm {
                return Err(
                    "its parameters differ too much from the confirmed ones; restore cmdline.txt".into()
                );
            } else if unconfirmed == Unconfirmed::Refuse {
                return Ok(Some(shown));
            }
            console::say_for_the_log(format_args!("an operator has confirmed the parameters ({shown:.800})"));
        }
        let new = trust.admit(self.boot);
        if old.as_ref() != Some(&new) {
            // A full disk must not keep the machine from booting. proad reports the consequence.
            new.save(SYSROOT.as_ref()).unwrap_or_else(console::say);
        }
        Ok(None)
    }
}
