//! Asking the update server, and what of its answer may be believed: nothing but
//! what is signed.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use proa_transport::tls::{Pass, request_signature};
use proa_update_download::http::{Http, Url};
use proa_update_model::boot_record::BootRecord;
use proa_update_model::error_code::ErrorCode;
use proa_update_model::follow::AdoptedKeys;
use proa_update_model::hash::Sha256;
use proa_update_model::kept::Kept;
use proa_update_model::metadata::{self, KeySet, Machine, Refusal};
use proa_update_model::omaha::{
    AppRequest, CheckAnswer, DOCUMENT_BYTES_MAX, Event, Os, Request, Response, Update, UpdateCheck, bare_id,
};
use proa_update_model::payload::{Expected, rsa::PublicKey};
use proa_update_model::rollout::membership::{CHALLENGE_HEADER, Challenge};
use proa_update_model::version::Version;

use crate::error::{Error, file};
use crate::{settings::Config, state};

/// The file in the state directory in which proad passes on the [`AdoptedKeys`].
pub const ADOPTED_KEYS_FILE: &str = "adopted-keys.json";
/// Requests of one exchange: one for a challenge, a signed one, and one more if that was stale.
const REQUESTS_MAX: usize = 3;
/// Most URLs of one payload that are tried.
const URLS_MAX: usize = 8;
/// What a server says that does not know the machine's group. Source: Nebraska, `omaha`.
const UNKNOWN_GROUP: &str = "error-unknownApplicationOrGroup";
/// Most bytes of a key set in the image.
const KEYS_BYTES_MAX: usize = 64 << 10;

/// A release that may be installed, and where its payload is.
#[derive(Clone, Debug)]
pub struct Offer {
    /// Its version.
    pub version: String,
    /// Where the payload is, the best place first.
    pub urls: Vec<Url>,
    /// What is signed about the payload.
    pub expected: Expected,
    /// The key that signs the payload, if the key set names one.
    pub payload_key: Option<PublicKey>,
    /// Whether it is the difference to what runs.
    pub is_difference: bool,
    /// Whether it can unlock an encrypted disk.
    pub unlocks_luks2: bool,
    /// The version of Proa in it.
    pub cluster_version: proa_base::cluster_version::ClusterVersion,
}

/// What the server said.
#[derive(Debug)]
pub enum Answer {
    /// There is nothing.
    Nothing {
        /// When to ask again, if the server has a wish.
        poll_after: Option<Duration>,
        /// Why, if the server says so.
        reason: String,
        /// Whether the release is not to be booted where it is installed already.
        is_withdrawn: bool,
    },
    /// There is this; nothing of it is checked yet.
    Something(Box<Update>),
}

/// Who asks.
pub struct Asker<'a> {
    /// The settings.
    pub config: &'a Config,
    /// What runs.
    pub record: &'a BootRecord,
    /// This boot.
    pub boot_id: &'a str,
    /// The version that was installed first.
    pub aleph_version: &'a str,
    /// Whether no difference is wanted.
    pub whole_only: bool,
    /// The only version that is wanted, if a person said so; it may be an older one.
    pub wanted: Option<&'a Version>,
    /// Whether it is installed already, and asked about again.
    pub is_staged: bool,
}

impl Asker<'_> {
    fn request(&self, events: Vec<Event>, check: Option<UpdateCheck>, by_person: bool) -> Request {
        let machine = std::env::consts::ARCH;
        let version = self.record.version.clone();
        let app = AppRequest {
            app_id: self.config.app_id.clone(),
            version: version.clone(),
            track: self.config.group.clone(),
            boot_id: self.boot_id.to_owned(),
            aleph_version: self.aleph_version.to_owned(),
            machine_id: self.config.machine_id.clone(),
            machine_alias: self.config.machine_alias.clone(),
            lang: "en-US".to_owned(),
            board: if machine == "aarch64" { "arm64-usr" } else { "amd64-usr" }.to_owned(),
            delta_okay: !self.whole_only,
            ping: check.is_some().then_some(true),
            update_check: check,
            events,
            ..AppRequest::default()
        };
        Request {
            updater: concat!("update_engine-", env!("CARGO_PKG_VERSION")).to_owned(),
            install_source: if by_person { "ondemandupdate" } else { "scheduler" }.to_owned(),
            os: Os {
                version: "Proa".to_owned(),
                platform: "Proa".to_owned(),
                service_pack: format!("{version}_{machine}"),
            },
            apps: vec![app],
        }
    }

    async fn exchange(&self, http: &mut Http, request: Request) -> Result<Response, Error> {
        let server = self.config.server.as_ref().ok_or_else(|| Error::Policy {
            code: ErrorCode::IgnoredPolicy,
            text: "no update server is configured: set SERVER=URL in /var/lib/proa/update.conf and \
                 restart update-engine and locksmithd, or set update.server=URL on the kernel \
                 command line"
                .to_owned(),
        })?;
        let document = request.render();
        // A key that cannot be read was reported at the start, and must not stop updates.
        let pass = Pass::of_machine().unwrap_or_default();
        let mut headers: Vec<_> = pass.iter().map(|_| (CHALLENGE_HEADER, "wanted".to_owned())).collect();
        for _ in 0..REQUESTS_MAX {
            let body = http.post(server, &headers, document.clone(), DOCUMENT_BYTES_MAX).await?;
            let (Some(pass), Some(challenge)) = (&pass, Challenge::of_response(&body)) else {
                return Ok(Response::parse(&body)?);
            };
            headers = match request_signature::sign(pass, &challenge.message(document.as_bytes())) {
                Ok(signature) => {
                    vec![(CHALLENGE_HEADER, challenge.to_string()), (request_signature::HEADER, signature)]
                }
                Err(error) => {
                    tracing::warn!("cannot sign the update request: {}", proa_base::cli::chain(&error));
                    Vec::new()
                }
            };
        }
        Err(Error::Server("every signed request was rejected as stale; check the servers' clocks".to_owned()))
    }

    /// Tells the server what has happened.
    ///
    /// # Errors
    /// Then it was perhaps not told.
    pub async fn tell(&self, http: &mut Http, events: Vec<Event>) -> Result<(), Error> {
        self.exchange(http, self.request(events, None, false)).await.map(drop)
    }

    /// Asks for an update, and tells what has happened by the way.
    ///
    /// # Errors
    /// Of the transfer, and answers that are none.
    pub async fn ask(&self, http: &mut Http, events: Vec<Event>, by_person: bool) -> Result<Answer, Error> {
        let target_version_prefix = self.wanted.map(Version::to_string).unwrap_or_default();
        let check = UpdateCheck { target_version_prefix, is_staged: self.is_staged };
        let request = self.request(events, Some(check), by_person);
        let response = self.exchange(http, request).await?;
        let ours = bare_id(&self.config.app_id);
        let mut apps = response.apps.into_iter();
        let Some(app) = apps.find(|app| bare_id(&app.app_id) == ours) else {
            return Err(Error::Server("the response does not mention this application".to_owned()));
        };
        match app.update_check {
            // A status of the application is told where there is no better one.
            Some(CheckAnswer::Error(_)) | None if app.status == UNKNOWN_GROUP => {
                let group = &self.config.group;
                let what =
                    "select another with GROUP= in update.conf or update.group= on the kernel command line";
                Err(Error::Server(format!("{UNKNOWN_GROUP}: group {group:?} does not exist; {what}")))
            }
            Some(CheckAnswer::Error(_)) | None if app.status != "ok" => Err(Error::Server(app.status)),
            Some(CheckAnswer::Error(status)) => Err(Error::Server(status)),
            Some(CheckAnswer::NoUpdate { poll_interval_s, retry_after_s, reason, is_withdrawn }) => {
                if by_person && !reason.is_empty() {
                    tracing::info!("the update server offers no update: {reason}");
                }
                let retry_after_s = retry_after_s.filter(|_| self.config.is_poll_interval_default);
                let poll_after =
                    poll_interval_s.or(retry_after_s).map(|seconds| Duration::from_secs(seconds.into()));
                Ok(Answer::Nothing { poll_after, reason, is_withdrawn })
            }
            Some(CheckAnswer::Update(update)) => Ok(Answer::Something(update)),
            None => Err(Error::Server("the response contains no update check".to_owned())),
        }
    }

    /// What of `update` may be installed here; `kept` gets the keys that are
    /// trusted from now on, and has to be kept before the offer is used.
    ///
    /// # Errors
    /// [`Error::Refused`] and [`Error::Policy`].
    pub fn check(&self, update: &Update, kept: &mut Kept, source_bytes: u64) -> Result<Offer, Error> {
        let policy = |code, text: &str| Error::Policy { code, text: text.to_owned() };
        let envelope = update.post_install.release_metadata.as_deref().ok_or_else(|| {
            policy(ErrorCode::MetadataSignatureMissing, "the offer has no signed release metadata")
        })?;
        let running: Version = self.record.version.parse().map_err(|error| Error::Content {
            path: self.config.boot_record.clone(),
            wrong: format!("{error}"),
        })?;
        let adopted = adopted_keys(self.config)?;
        let trusted = match &adopted {
            Some(adopted) => adopted.or_newer(kept.adopted.as_ref()),
            None => image_keys(self.config)?.or_newer(kept.keys.as_ref()),
        };
        let machine = Machine {
            app: &self.config.app_id,
            running: &running,
            now_unix_s: self.now_unix_s(kept),
            wanted: self.wanted,
        };
        let accepted = metadata::verify(envelope, &trusted, &machine).map_err(|refusal| match refusal {
            Refusal::Expired { now_unix_s, .. } if is_of_a_clock_ahead(now_unix_s) => policy(
                refusal.error_code(),
                &format!(
                    "{refusal}, according to the latest time that this machine's clock has \
                     shown; if the clock was wrong, run update_engine_client -reset_status"
                ),
            ),
            refusal => Error::Refused(refusal),
        })?;
        let payload_key = accepted.keys.payload_key().map_err(Error::Refused)?;
        match adopted {
            _ if accepted.keys == trusted => {}
            Some(adopted) => kept.adopted = Some(AdoptedKeys { keys: accepted.keys, ..adopted }),
            None => kept.keys = Some(accepted.keys),
        }
        let release = accepted.release;
        let package = update.packages.first().expect("an update has a package");
        let payload = release.payload(&package.name).ok_or_else(|| {
            policy(ErrorCode::ResponseInvalid, "the offered payload is not listed in the release metadata")
        })?;
        if payload.size_bytes != package.size_bytes {
            return Err(policy(
                ErrorCode::PayloadSize,
                "the size of the offered payload differs from the signed metadata",
            ));
        }
        if payload.from.as_ref().is_some_and(|from| from.root_hash != self.record.root_hash) {
            return Err(Error::OtherSystem);
        }
        let urls = update.urls(package).into_iter().take(URLS_MAX);
        let urls: Result<Vec<Url>, _> = urls.map(|url| Url::parse(&url)).collect();
        let urls = urls.map_err(|error| policy(ErrorCode::ResponseInvalid, &error.to_string()))?;
        let expected = release.expected(payload, source_bytes);
        let version = release.version.as_str().to_owned();
        Ok(Offer {
            version,
            urls,
            expected,
            payload_key,
            is_difference: payload.from.is_some(),
            unlocks_luks2: release.unlocks_luks2,
            cluster_version: release.cluster_version,
        })
    }

    /// Seconds since 1970, and not before anything that is known to have been: a
    /// machine without a battery wakes up in 1970, where no release has expired.
    fn now_unix_s(&self, kept: &Kept) -> u64 {
        let since = |time: SystemTime| time.duration_since(UNIX_EPOCH).map_or(0, |since| since.as_secs());
        let built = std::fs::metadata(&self.config.keys_file).and_then(|keys| keys.modified());
        let built = built.map_or(0, since);
        since(SystemTime::now()).max(built).max(u64::try_from(kept.latest_unix_s).unwrap_or(0))
    }
}

/// Whether this is a time that the clock of this machine has not reached yet.
fn is_of_a_clock_ahead(unix_s: u64) -> bool {
    UNIX_EPOCH + Duration::from_secs(unix_s) > SystemTime::now()
}

/// The keys of another publisher, if the cluster has adopted one.
fn adopted_keys(config: &Config) -> Result<Option<AdoptedKeys>, Error> {
    let path = config.state_folder.join(ADOPTED_KEYS_FILE);
    let bytes = state::read(&path, KEYS_BYTES_MAX).map_err(file("read", &path))?;
    let parsed = bytes.map(|bytes| serde_json::from_slice(&bytes)).transpose();
    parsed.map_err(|error| Error::Content { path, wrong: error.to_string() })
}

/// The key set in the image.
fn image_keys(config: &Config) -> Result<KeySet, Error> {
    let path = &config.keys_file;
    let bytes = state::read(path, KEYS_BYTES_MAX).map_err(file("read", path))?;
    let missing =
        || Error::Content { path: path.clone(), wrong: "no trusted signing keys are installed".to_owned() };
    let bytes = bytes.ok_or_else(missing)?;
    KeySet::parse(&bytes).map_err(|error| Error::Content { path: path.clone(), wrong: error.to_string() })
}

/// Whether what is kept of a transfer is of this offer.
pub fn is_same(transfer: &proa_update_model::kept::Transfer, offer: &Offer, slot: u32) -> bool {
    let same = |a: Sha256, b: Sha256| a == b;
    transfer.slot == slot
        && same(transfer.root_hash, offer.expected.root_hash)
        && same(transfer.payload_sha256, offer.expected.sha256)
}
