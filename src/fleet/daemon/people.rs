//! Users of fleetd's API: what each role may do, the audit log, and whether the cluster requires
//! authentication at all.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use http::{Method, Request};
use proa_base::{audit::Entry, ids::MachineId, projects::Projects};
use proa_etcd_client::api::etcdserverpb::{DeleteRangeRequest, PutRequest, RangeRequest};
use proa_etcd_client::{Client, Error, identities, prefix_range};
use proa_fleet_model::api::ApiError;
use proa_fleet_registry::config::Config;
use proa_key::{OPEN_PREFIX, Role};
use proa_transport::delegation::Principal;
use proa_transport::tls::{Pass, read_keys};

/// Between two reads of the key file.
const KEY_POLL_INTERVAL: Duration = Duration::from_secs(2);

/// The sender of a request.
pub struct User {
    role: Option<Role>,
    /// Empty at the local socket and in a cluster without a key.
    name: String,
    /// The projects to which its role is limited.
    pub projects: Option<Projects>,
}

impl User {
    pub fn of<B>(request: &Request<B>) -> Self {
        match Principal::of(request) {
            Some(Principal { role, name, projects }) => Self { role: Some(role), name, projects },
            None => Self { role: None, name: String::new(), projects: None },
        }
    }

    pub fn name(&self) -> &str {
        &self.name
    }

    /// Logs a part of a change that has succeeded.
    pub fn has_done(&self, operation: &str, object: &str) {
        self.entry(operation, object).changed();
    }

    fn entry<'a>(&'a self, operation: &'a str, object: &'a str) -> Entry<'a> {
        Entry {
            user: &self.name,
            role: self.role.map_or("anonymous", Role::as_str),
            operation,
            object: object.as_bytes(),
        }
    }

    /// Checks that the user's role allows a request with this method, and logs a refusal.
    pub fn admit(&self, method: &Method, path: &str) -> Result<(), ApiError> {
        let text = match self.role {
            Some(role) if role.may_ask(*method != Method::GET) => return Ok(()),
            // The route's own check follows.
            Some(Role::Deployer) => return Ok(()),
            Some(Role::ProjectViewer) if *method == Method::GET => return Ok(()),
            Some(Role::Viewer | Role::ProjectViewer) => "permission denied: the viewer role is read-only",
            Some(_) | None => {
                "authentication required: pass a viewer's or operator's identity file with \
                 --identity (create one with `proa-key issue`)"
            }
        };
        self.was_refused(method, path);
        Err(ApiError::new(403, text))
    }

    /// Logs that a request is outside the user's projects.
    pub fn was_refused(&self, method: &Method, path: &str) {
        self.entry(method.as_str(), path).refused("permission denied");
    }

    /// Makes a change and logs it. A client that disconnects cancels the future, but perhaps not the
    /// write, so that is logged with an unknown result.
    pub async fn change<T>(
        &self,
        operation: &str,
        object: &str,
        work: impl Future<Output = Result<T, ApiError>>,
    ) -> Result<T, ApiError> {
        let entry = self.entry(operation, object);
        let mut unknown = UnknownResult(Some(entry));
        let result = work.await;
        match &result {
            Ok(_) => entry.changed(),
            // The status alone: the text may quote the request.
            Err(error) if error.code < 500 => entry.refused(&format!("status {}", error.code)),
            Err(_) => return result,
        }
        unknown.0 = None;
        result
    }
}

struct UnknownResult<'a>(Option<Entry<'a>>);

impl Drop for UnknownResult<'_> {
    fn drop(&mut self) {
        self.0.inspect(|entry| entry.ended("unknown"));
    }
}

/// Follows revocations, and tells the cluster while this machine accepts clients without a key.
pub async fn run(client: Client, pass: Pass, config: Arc<Config>) {
    let publish = async {
        let mut published = None;
        loop {
            let is_open = accepts_anybody(&config);
            if published != Some(is_open) && mark(&client, config.machine_id, is_open).await.is_ok() {
                published = Some(is_open);
            }
            tokio::time::sleep(proa_base::tick::until_next(KEY_POLL_INTERVAL)).await;
        }
    };
    futures_util::future::join(publish, identities::run(client.clone(), pass.file().to_owned())).await;
}

async fn mark(client: &Client, machine: MachineId, is_open: bool) -> Result<(), Error> {
    let key = format!("{OPEN_PREFIX}{machine}").into();
    match is_open {
        true => client.put(PutRequest { key, ..PutRequest::default() }).await.map(drop),
        false => {
            client.delete_range(DeleteRangeRequest { key, ..DeleteRangeRequest::default() }).await.map(drop)
        }
    }
}

/// Whether this machine has no key, or one that is followed by `open`.
fn accepts_anybody(config: &Config) -> bool {
    config.pass.as_ref().is_none_or(|pass| read_keys(pass.file()).is_ok_and(|keys| keys.takes_open))
}

/// Whether this machine or one of `machines` accepts clients without a key. One is enough to make
/// everybody root on all of them.
pub async fn is_open(
    client: &Client,
    config: &Config,
    machines: &BTreeSet<MachineId>,
) -> Result<bool, Error> {
    if accepts_anybody(config) {
        return Ok(true);
    }
    let (key, range_end) = prefix_range(OPEN_PREFIX.as_bytes());
    let marks =
        client.range(RangeRequest { key, range_end, keys_only: true, ..RangeRequest::default() }).await?;
    let machine = |key: &[u8]| std::str::from_utf8(key).ok()?.strip_prefix(OPEN_PREFIX)?.parse().ok();
    let mut marked = marks.kvs.iter().filter_map(|kv| machine(&kv.key));
    Ok(marked.any(|id: MachineId| id != config.machine_id && machines.contains(&id)))
}
