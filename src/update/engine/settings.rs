//! What the updater and its kin can be told: every name, default and check, and
//! the `update.conf` files of machines that come from CoreOS or Flatcar.

mod values;

use std::{fs, path::PathBuf, time::Duration};

use proa_base::cmdline;
use proa_base::settings::{BadSetting, Program, Settings, Source, checks, setting};
use proa_etcd_client::{Client, Timeouts};
use proa_transport::tls::{Pass, TlsFiles};
use proa_transport::web::Proxies;
use proa_update_download::http::{self, Http, Url};

use crate::conf::conf_pairs;
use crate::locksmith::config::{Permit, Strategy};
use values::{interval, lease, members, proxy, server, socket, strategy, window_length, window_start};

/// Where an `update.conf` is looked for. Each key counts where it is found first. The
/// first file is the only one that a machine can write: the others are in its slot.
///
/// Source: CoreOS update_engine, `omaha_request_params.cc`.
pub const CONF_FILES: [&str; 7] = [
    "/var/lib/proa/update.conf",
    "/etc/proa/update.conf",
    "/etc/flatcar/update.conf",
    "/etc/coreos/update.conf",
    "/usr/share/proa/update.conf",
    "/usr/share/flatcar/update.conf",
    "/usr/share/coreos/update.conf",
];

/// All that the updater can be told, and what `locksmithd` shares with it.
pub const PROGRAM: Program = Program {
    name: "update_engine",
    cmdline: "update",
    env: "UPDATE_ENGINE",
    settings: &[
        setting(
            "server",
            "",
            "URL of the Omaha update server; an empty value or \"disabled\" turns update checks off",
            server,
        ),
        setting("group", "stable", "update group or channel to follow", checks::any),
        setting("app-id", "{6b6d3a2e-0f5c-4c7e-9b1d-70726f610001}", "Omaha application ID", checks::any),
        setting("poll-interval", "45m", "average interval between update checks", interval),
        setting(
            "machine-alias",
            "",
            "human-readable name of this machine, shown by the update server",
            checks::any,
        ),
        setting("machine-id", "", "ID of this machine (default: read from /etc/machine-id)", checks::any),
        setting("ca-file", "", "CA bundle used to verify the update server's certificate", checks::any),
        setting(
            "proxy",
            "",
            "proxy for the update server, http://[NAME:PASSWORD@]HOST:PORT (default: from \
             HTTPS_PROXY, HTTP_PROXY or ALL_PROXY)",
            proxy,
        ),
        setting("stall-after", "30s", "abort a download that stays below 4 KiB/s for this long", interval),
        setting(
            "reboot-strategy",
            "",
            "etcd-lock, reboot or off (default: etcd-lock if an update server and a store are \
             configured, otherwise off)",
            strategy,
        ),
        setting(
            "reboot-window-start",
            "",
            "start of the reboot window in the machine's time zone, such as \"Thu 23:00\" or \"23:00\"",
            window_start,
        ),
        setting("reboot-window-length", "", "length of the reboot window, such as \"1h30m\"", window_length),
        setting("lock-group", "", "name of the reboot lock group", checks::any),
        setting("lock-lease", "15m", "time after which an unresponsive machine loses the reboot lock", lease),
        setting(
            "lock-limit",
            "1h",
            "maximum time to hold the lock without rebooting; 0 means no limit",
            checks::duration,
        ),
        setting("lock-interval", "30s", "interval between reboot lock checks; the default scales", interval),
        setting(
            "foreign-lock-limit",
            "24h",
            "maximum time that a client without a lease may hold the lock; 0 means no limit",
            checks::duration,
        ),
        setting(
            "drain-timeout",
            "10m",
            "timeout for draining units before a reboot; 0 means no limit; by default, units that \
             cannot move may stop sooner",
            checks::duration,
        ),
        setting(
            "fleet",
            "/run/fleet.sock",
            "path of fleetd's socket; leave empty on a machine without fleetd",
            socket,
        ),
        setting(
            "fleetlock-listen",
            "",
            "address on which to serve the FleetLock protocol, HOST:PORT; an empty value disables it",
            checks::any,
        ),
        setting(
            "health-units",
            "etcd.service,fleetd.service",
            "units that must be active for the boot health check to pass",
            checks::any,
        ),
        setting(
            "health-target",
            "multi-user.target",
            "systemd target that must be reached for the boot health check to pass",
            checks::any,
        ),
        setting(
            "good-after",
            "45s",
            "how long the machine must be healthy before the boot is marked as successful",
            checks::duration,
        ),
        setting(
            "boot-deadline",
            "10m",
            "timeout for the boot health check, after which a new release is rolled back",
            interval,
        ),
        setting(
            "endpoints",
            "http://127.0.0.1:2379",
            "comma-separated client URLs of the store; leave empty if there is no store",
            members,
        ),
        setting("etcd-cafile", "", "CA bundle used to verify the members' certificates", checks::any),
        setting(
            "etcd-certfile",
            "",
            "client certificate file for the store, including its chain",
            checks::any,
        ),
        setting("etcd-keyfile", "", "private key file for etcd-certfile", checks::any),
        setting(
            "boot-record",
            "/run/proa/boot.json",
            "file that records the disk and slot of the current boot",
            checks::absolute,
        ),
        setting(
            "boot-folder",
            "/var/lib/proa/boot",
            "directory for the logs of failed boots",
            checks::absolute,
        ),
        setting(
            "state-folder",
            "/var/lib/update_engine",
            "directory for the updater's state",
            checks::absolute,
        ),
        setting(
            "keys-file",
            "/usr/share/proa/keys.json",
            "file with the public keys that verify release metadata",
            checks::absolute,
        ),
        setting(
            "payload-key",
            "/usr/share/update_engine/update-payload-key.pub.pem",
            "file with the public key that verifies payloads, unless the key set names one",
            checks::absolute,
        ),
        setting(
            "bus",
            "/run/dbus/system_bus_socket",
            "path of the D-Bus system socket; an empty value disables D-Bus",
            socket,
        ),
    ],
};

/// Where the store is, and how it is spoken with.
#[derive(Clone, Debug)]
pub struct Endpoints {
    /// Its members, this machine's own first; empty on a machine without a store.
    pub urls: Vec<String>,
    /// Whom to trust and what to show where TLS is spoken; else whom the system trusts.
    pub tls: Option<TlsFiles>,
}

impl Endpoints {
    /// These members, as URLs or as `HOST:PORT`, with the files that are `given` as
    /// `etcd-cafile`, `etcd-certfile` and `etcd-keyfile`.
    ///
    /// # Errors
    /// [`NoPair`].
    pub fn new(urls: Vec<String>, given: impl Fn(&str) -> Option<String>) -> Result<Self, NoPair> {
        let path = |name: &str| given(name).map(PathBuf::from);
        let identity = match (path("etcd-certfile"), path("etcd-keyfile")) {
            (Some(certificate), Some(key)) => Some((certificate, key)),
            (None, None) => None,
            (Some(_), None) | (None, Some(_)) => return Err(NoPair),
        };
        let trusted_ca = path("etcd-cafile");
        let is_wanted = identity.is_some() || trusted_ca.is_some();
        let scheme = if is_wanted { "https" } else { "http" };
        let with_scheme = |url: String| if url.contains("://") { url } else { format!("{scheme}://{url}") };
        let urls = urls.into_iter().map(with_scheme).collect();
        let tls = is_wanted.then(|| TlsFiles { trusted_ca, identity, ..TlsFiles::default() });
        Ok(Self { urls, tls })
    }

    /// The same with a pass for the members of a closed cluster, unless files were given.
    #[must_use]
    pub fn or_by(self, pass: Option<Pass>) -> Self {
        Self { tls: self.tls.or_else(|| pass.map(TlsFiles::from)), ..self }
    }

    /// A client of members with these URLs, which need not be [`Self::urls`].
    ///
    /// # Errors
    /// A URL that is none, and files that cannot be used.
    pub fn client(&self, urls: &[String], timeouts: Timeouts) -> Result<Client, proa_etcd_client::Error> {
        match &self.tls {
            None => Client::with_timeouts(urls, timeouts),
            Some(files) => Client::with_tls(urls, timeouts, files.clone()),
        }
    }
}

/// The settings as values.
#[derive(Clone, Debug)]
pub struct Config {
    /// The Omaha server; `None` when it is never asked.
    pub server: Option<Url>,
    /// The group or channel.
    pub group: String,
    /// The application's id, as it was written.
    pub app_id: String,
    /// Mean time between two questions.
    pub poll_interval: Duration,
    /// Whether the server may shorten it while this machine waits for its turn.
    pub is_poll_interval_default: bool,
    /// A name for people.
    pub machine_alias: String,
    /// 32 hex digits, or nothing on a machine without identity.
    pub machine_id: String,
    /// CAs for TLS; the system's when there are none.
    pub ca_file: Option<PathBuf>,
    /// The ways out to the server and to where it sends.
    pub proxies: Proxies,
    /// How long a transfer may be too slow.
    pub stall_after: Duration,
    /// Units that a good boot has active, the target first.
    pub health_units: Vec<String>,
    /// fleetd's socket.
    pub fleet: Option<PathBuf>,
    /// How long all is well before a boot is good.
    pub good_after: Duration,
    /// When a boot that is not well is given up, from the kernel's start.
    pub boot_deadline: Duration,
    /// The store.
    pub endpoints: Endpoints,
    /// What this boot started from.
    pub boot_record: PathBuf,
    /// What boots that failed left behind.
    pub boot_folder: PathBuf,
    /// The updater's own folder.
    pub state_folder: PathBuf,
    /// The key set in the image.
    pub keys_file: PathBuf,
    /// The payload key in the image.
    pub payload_key: PathBuf,
    /// The message bus, if there is to be one.
    pub bus: Option<PathBuf>,
    /// Whether an installed release waits for a person who restarts the machine.
    pub is_booted_by_people: bool,
    /// Whether what a person gave of [`Self::endpoints`] was right. A release on trial does
    /// not answer for a store that is looked for in the wrong place.
    pub knows_store: bool,
    /// What was passed over.
    pub refused: Vec<Refused>,
}

/// A certificate without its key, or the other way round.
#[derive(Debug, thiserror::Error)]
#[error("etcd-certfile and etcd-keyfile must be specified together")]
pub struct NoPair;

impl Config {
    /// An HTTP client with the updater's CAs and proxy.
    pub fn http(&self) -> Http {
        Http::new(http::Options {
            ca_file: self.ca_file.clone(),
            ca_setting: "update.ca-file",
            proxies: self.proxies.clone(),
            stall_after: self.stall_after,
            on_progress: crate::watchdog::progress_after,
        })
    }

    /// As [`settle`] has the settings.
    ///
    /// # Errors
    /// As [`settle`].
    pub fn load(args: &[String]) -> Result<Self, BadSetting> {
        let (settings, refused) = settle(args, [])?;
        Ok(Self::from_settings(&settings, refused))
    }

    /// What was passed over, for people; empty if nothing was.
    pub fn refusals(&self) -> String {
        self.refused.iter().map(|refused| &*refused.text).collect::<Vec<_>>().join("; ")
    }

    pub(crate) fn from_settings(settings: &Settings, mut refused: Vec<Refused>) -> Self {
        let text = |name: &str| settings.get(name).to_owned();
        let path = |name: &str| PathBuf::from(settings.get(name));
        let some_path = |name: &str| settings.given(name).map(PathBuf::from);
        let server = Some(settings.get("server")).filter(|server| !matches!(*server, "" | "disabled"));
        let machine_id = match settings.get("machine-id") {
            "" => fs::read_to_string("/etc/machine-id").unwrap_or_default().trim().to_owned(),
            given => given.to_owned(),
        };
        let mut health_units = vec![text("health-target")];
        health_units.extend(settings.list("health-units"));
        let endpoints = endpoints(settings, &mut refused);
        let permit = Permit::new(settings, &endpoints, &refused);
        Self {
            server: server.map(|server| Url::parse(server).expect("checked by server")),
            group: text("group"),
            app_id: text("app-id"),
            is_poll_interval_default: settings.source("poll-interval") == Source::Default,
            poll_interval: settings.duration("poll-interval"),
            machine_alias: text("machine-alias"),
            machine_id,
            ca_file: some_path("ca-file"),
            proxies: match settings.given("proxy") {
                // CoreOS's updater asked by curl.
                None => Proxies::as_curl(),
                Some(proxy) => Proxies::mostly("proxy", proxy).expect("checked by proxy"),
            },
            stall_after: settings.duration("stall-after"),
            health_units,
            fleet: some_path("fleet"),
            good_after: settings.duration("good-after"),
            boot_deadline: settings.duration("boot-deadline"),
            endpoints,
            boot_record: path("boot-record"),
            boot_folder: path("boot-folder"),
            state_folder: path("state-folder"),
            keys_file: path("keys-file"),
            payload_key: path("payload-key"),
            bus: some_path("bus"),
            is_booted_by_people: permit.strategy == Strategy::Off,
            knows_store: !refused.iter().any(|refused| STORE.contains(&refused.name)),
            refused,
        }
    }
}

/// Settings of which one that is wrong hides the store.
const STORE: [&str; 2] = ["endpoints", "etcd-certfile"];

/// A value that a person gave and that cannot be right. It is passed over and told: an
/// updater that did not start for it would hold a typo against the release on trial.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Refused {
    /// The setting.
    pub name: &'static str,
    /// What is wrong, with the spelling that the person used.
    pub text: String,
}

impl Refused {
    /// One that is said in the log, too.
    pub fn new(name: &'static str, text: String) -> Self {
        tracing::warn!("{text}; ignoring it");
        Self { name, text }
    }
}

/// Settles the settings from `args`, the environment, the kernel command line, `pairs` and
/// [`CONF_FILES`], the strongest first, and tells what of the last three was passed over.
///
/// # Errors
/// For `args` and the environment, which people see at work.
pub fn settle(
    args: &[String],
    pairs: impl IntoIterator<Item = (String, String)>,
) -> Result<(Settings, Vec<Refused>), BadSetting> {
    let mut refused = Vec::new();
    let mut known = conf_pairs(&CONF_FILES.map(PathBuf::from), &mut refused);
    // The last of two pairs counts.
    if crate::feed::initial_url().is_some() {
        known.insert(0, ("server".to_owned(), proa_update_model::follow::update_server()));
    }
    known.extend(pairs.into_iter().filter(|(name, value)| is_right(name, value, name, &mut refused)));
    // No /proc (a chroot): then there is no kernel command line to read.
    let line = fs::read_to_string("/proc/cmdline").unwrap_or_default();
    let mut words = cmdline::parse(&line);
    words.retain(|word| {
        let name = word.key.strip_prefix("update.").unwrap_or_default();
        is_right(name, word.value.as_deref().unwrap_or("true"), &word.key, &mut refused)
    });
    let settings = PROGRAM.settle(args, &|name| std::env::var(name).ok(), &words, &known)?;
    Ok((settings, refused))
}

/// Whether a value can be right; it is for names that are no setting's.
pub fn is_right(name: &str, value: &str, spelling: &str, refused: &mut Vec<Refused>) -> bool {
    let wrong = PROGRAM.find(name).and_then(|setting| Some((setting.name, (setting.check)(value).err()?)));
    let Some((name, right)) = wrong else { return true };
    let (spelling, value) = (spelling.to_owned(), value.to_owned());
    refused.push(Refused::new(name, BadSetting::Value { spelling, value, right }.to_string()));
    false
}

/// Where the store is by these settings.
pub fn endpoints(settings: &Settings, refused: &mut Vec<Refused>) -> Endpoints {
    let given = |name: &str| settings.given(name).map(str::to_owned);
    let endpoints = Endpoints::new(settings.list("endpoints"), given).unwrap_or_else(|error| {
        refused.push(Refused::new("etcd-certfile", error.to_string()));
        Endpoints { urls: settings.list("endpoints"), tls: None }
    });
    let pass = Pass::of_machine().unwrap_or_else(|error| {
        refused.push(Refused::new("etcd-certfile", proa_base::cli::chain(&error)));
        None
    });
    endpoints.or_by(pass)
}
