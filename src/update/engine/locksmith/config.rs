//! What locksmithd is told: the updater's own settings, by their names of today
//! and by those of the original.

use std::path::PathBuf;
use std::time::Duration;

use proa_base::settings::{BadSetting, Settings, Source};
use proa_update_model::reboot::{gate::Limits, window::Window};

use super::machine;
use crate::conf::OLD_NAMES;
use crate::settings::{Endpoints, Refused, endpoints, settle};

/// What is wrong in one of these may have been to forbid reboots, or to tell of the others
/// with whom they are agreed, so it permits none.
const PERMITS: [&str; 5] =
    ["reboot-strategy", "reboot-window-start", "reboot-window-length", "endpoints", "etcd-certfile"];

const NO_STORE: &str = "update.reboot-strategy=etcd-lock requires a store; set update.endpoints";
const OFF: &str = "update.reboot-strategy is off, or no update server was configured at startup";

/// When a staged update is booted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strategy {
    /// Through the whole gate.
    EtcdLock,
    /// In the window, without regard for others.
    Reboot,
    /// When a person does it.
    Off,
}

/// When a staged update is booted, and when not.
#[derive(Clone, Debug)]
pub struct Permit {
    /// By what.
    pub strategy: Strategy,
    /// Why that is left to people, where it is.
    pub why_off: String,
    /// When reboots may begin; `None` is always.
    pub window: Option<Window>,
}

impl Permit {
    /// As the settings have it, of which some were `refused`.
    pub fn new(settings: &Settings, endpoints: &Endpoints, refused: &[Refused]) -> Self {
        let has_store = !endpoints.urls.is_empty();
        let has_server = !matches!(settings.get("server"), "" | "disabled");
        let strategy = match settings.get("reboot-strategy") {
            "etcd-lock" => Strategy::EtcdLock,
            "best-effort" if has_store => Strategy::EtcdLock,
            "reboot" | "best-effort" => Strategy::Reboot,
            // Whoever follows a server wants its updates booted, one machine at a time.
            "" if has_server && has_store => Strategy::EtcdLock,
            _ => Strategy::Off,
        };
        let window = Window::parse(settings.get("reboot-window-start"), settings.get("reboot-window-length"));
        let wrong = refused.iter().find(|refused| PERMITS.contains(&refused.name));
        let wrong = wrong.map(|refused| refused.text.clone());
        let wrong = wrong.or_else(|| window.as_ref().err().map(ToString::to_string));
        let lacks_store = strategy == Strategy::EtcdLock && !has_store;
        let wrong = wrong.or_else(|| lacks_store.then(|| NO_STORE.to_owned()));
        Self {
            strategy: if wrong.is_some() { Strategy::Off } else { strategy },
            why_off: wrong.unwrap_or_else(|| OFF.to_owned()),
            window: window.unwrap_or_default(),
        }
    }
}

/// The settings as values.
#[derive(Clone, Debug)]
pub struct Config {
    /// When a staged update is booted.
    pub permit: Permit,
    /// Which lock is used; empty for that of the whole cluster.
    pub group: String,
    /// The store.
    pub endpoints: Endpoints,
    /// This machine.
    pub machine: String,
    /// The message bus, if there is to be one.
    pub bus: Option<PathBuf>,
    /// What this boot started from.
    pub boot_record: PathBuf,
    /// The API of the cluster init, if there is to be one.
    pub fleet: Option<PathBuf>,
    /// How long the lock of a machine that is not heard is respected.
    pub lease: Duration,
    /// How long things may take.
    pub limits: Limits,
    /// Between two looks while nothing is to be done.
    pub interval: Duration,
    /// Whether an operator has set it.
    pub is_interval_explicit: bool,
    /// `HOST:PORT` for FleetLock, if it is to be served.
    pub fleetlock: Option<String>,
}

/// Why the settings cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum BadLocksmith {
    /// One of them is wrong.
    #[error(transparent)]
    Setting(#[from] BadSetting),
    /// A machine without identity.
    #[error("cannot read /etc/machine-id, and update.machine-id is not set")]
    NoMachineId,
}

/// The settings that the original's environment variables give.
fn old_variables() -> impl Iterator<Item = (String, String)> {
    OLD_NAMES.iter().filter_map(|(variable, setting)| {
        let value = std::env::var(variable).ok().filter(|value| !value.is_empty())?;
        Some(((*setting).to_owned(), value))
    })
}

/// This machine's `update.lock-group`; empty for the lock of the whole cluster.
///
/// # Errors
/// An invalid setting in the environment.
pub fn own_group() -> Result<String, BadSetting> {
    Ok(settle(&[], old_variables())?.0.get("lock-group").to_owned())
}

impl Config {
    /// Settles the settings from `args`, the environment, the kernel command line
    /// and `update.conf`.
    ///
    /// # Errors
    /// [`BadLocksmith`], with the spelling that the user wrote.
    pub fn load(args: &[String]) -> Result<Self, BadLocksmith> {
        let (settings, refused) = settle(args, old_variables())?;
        Self::from_settings(&settings, refused)
    }

    fn from_settings(settings: &Settings, mut refused: Vec<Refused>) -> Result<Self, BadLocksmith> {
        let path = |name: &str| settings.given(name).map(PathBuf::from);
        let endpoints = endpoints(settings, &mut refused);
        let machine = match settings.get("machine-id") {
            "" => machine::machine_id(),
            given => given.to_owned(),
        };
        if machine.is_empty() {
            return Err(BadLocksmith::NoMachineId);
        }
        Ok(Self {
            permit: Permit::new(settings, &endpoints, &refused),
            group: settings.get("lock-group").to_owned(),
            endpoints,
            machine,
            bus: path("bus"),
            boot_record: path("boot-record").unwrap_or_default(),
            fleet: path("fleet"),
            lease: settings.duration("lock-lease"),
            limits: Limits {
                drain_s: settings.duration("drain-timeout").as_secs(),
                is_drain_explicit: settings.source("drain-timeout") != Source::Default,
                held_s: settings.duration("lock-limit").as_secs(),
                foreign_s: settings.duration("foreign-lock-limit").as_secs(),
            },
            interval: settings.duration("lock-interval"),
            is_interval_explicit: settings.source("lock-interval") != Source::Default,
            fleetlock: settings.given("fleetlock-listen").map(str::to_owned),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::settings::PROGRAM;

    #[test]
    fn a_strategy_is_chosen_by_what_there_is() {
        #[rustfmt::skip]
        let cases = [
            ("",            "http://s/", "http://m:1", Strategy::EtcdLock),
            ("",            "disabled",  "http://m:1", Strategy::Off),
            ("",            "http://s/", "",           Strategy::Off),
            ("off",         "http://s/", "http://m:1", Strategy::Off),
            ("reboot",      "http://s/", "http://m:1", Strategy::Reboot),
            ("best-effort", "",          "http://m:1", Strategy::EtcdLock),
            ("best-effort", "http://s/", "",           Strategy::Reboot),
            ("etcd-lock",   "http://s/", "",           Strategy::Off),
        ];
        for (strategy, server, endpoints, want) in cases {
            let flags = [("reboot-strategy", strategy), ("server", server), ("endpoints", endpoints)];
            let mut args = flags.map(|(name, value)| format!("--{name}={value}")).to_vec();
            args.push("--machine-id=m".to_owned());
            let settings = PROGRAM.settle(&args, &|_| None, &[], &[]).expect("good settings");
            let config = Config::from_settings(&settings, Vec::new()).expect("good settings");
            assert_eq!(config.permit.strategy, want, "{strategy:?} {server:?} {endpoints:?}");
        }
    }

    #[test]
    fn who_cannot_tell_when_reboots_are_wanted_reboots_never() {
        let refused = |name| Refused { name, text: "bad".to_owned() };
        #[rustfmt::skip]
        let cases = [
            ("",      "",   "poll-interval",       Strategy::EtcdLock),
            ("",      "",   "reboot-window-start", Strategy::Off),
            ("",      "",   "reboot-strategy",     Strategy::Off),
            ("23:00", "1h", "poll-interval",       Strategy::EtcdLock),
            ("23:00", "",   "poll-interval",       Strategy::Off),
        ];
        for (start, length, name, want) in cases {
            let args = ["machine-id=m", "server=http://s/", "endpoints=http://m:1"].map(str::to_owned);
            let window = [format!("reboot-window-start={start}"), format!("reboot-window-length={length}")];
            let args: Vec<_> = args.iter().chain(&window).map(|word| format!("--{word}")).collect();
            let settings = PROGRAM.settle(&args, &|_| None, &[], &[]).expect("good settings");
            let config = Config::from_settings(&settings, vec![refused(name)]).expect("good settings");
            assert_eq!(config.permit.strategy, want, "{start:?} {length:?} {name}");
        }
    }

    #[test]
    fn every_old_name_is_a_setting() {
        for (variable, name) in OLD_NAMES {
            assert!(PROGRAM.settings.iter().any(|setting| setting.name == name), "{variable}");
        }
    }
}
