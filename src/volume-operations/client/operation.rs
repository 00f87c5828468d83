//! Starts an operation and follows it to its end.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proa_fleet_model::service::status::State;
use proa_fleet_model::service::volumes::request::{Request, Started};
use proa_machine_api::{Error, Result, inventory::Machine};
use proa_machine_client::{Cluster, Peer, SETTLE_TIMEOUT, retry, say};
use proa_volume_model::operation::{Item, Kind, Message, Operation, Phase};
use proa_volume_operations_model::routes;
use tokio::time::sleep;

const PATH: &str = "v1/volume-operations";
const POLL_INTERVAL: Duration = Duration::from_millis(200);
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// The time that a machine may take to act on a record in the store.
pub const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// Current and recent operations.
///
/// # Errors
/// The store is unavailable.
pub async fn list(cluster: &Cluster) -> Result<BTreeMap<u64, Operation>> {
    cluster.any().get_from_fleet(PATH).await
}

/// Undoes an operation.
///
/// # Errors
/// It has ended, or is about to.
pub async fn cancel(cluster: &Cluster, id: u64) -> Result {
    cluster.delegate(routes::FLEET, "DELETE", &format!("{PATH}/{id}"), None).await.map(drop)
}

/// An operation that the cluster would accept.
pub struct Planned {
    request: Request,
    /// The machine that gets or sends the data.
    pub target: Machine,
    users: BTreeSet<String>,
    replicas: BTreeSet<String>,
}

/// The connection to the target of an operation in progress.
#[derive(Clone, Copy)]
pub struct Channel<'a> {
    /// The target.
    pub peer: Peer<'a>,
    /// The operation's ID.
    pub id: u64,
}

impl Channel<'_> {
    /// Sends a message, and returns whether the transfer may begin.
    pub async fn send(self, message: Message) -> Result<bool> {
        self.peer.call(routes::VOLUME_MESSAGE, &self.id.to_string(), &message).await
    }

    /// Runs a transfer once the target is ready for it, and shows meanwhile that this client is alive.
    pub async fn transfer(self, work: impl Future<Output = Result>) -> Result {
        while !retry(RESPONSE_TIMEOUT, || self.send(Message::Ping)).await? {
            sleep(POLL_INTERVAL).await;
        }
        let ping = async {
            loop {
                sleep(PING_INTERVAL).await;
                // If this keeps failing, the target undoes the operation.
                let _ = self.send(Message::Ping).await;
            }
        };
        tokio::select! { result = work => result, never = ping => never }
    }
}

async fn start(cluster: &Cluster, request: &Request) -> Result<Started> {
    let started = cluster.delegate(routes::FLEET, "POST", PATH, Some(serde_json::to_value(request)?)).await?;
    Ok(serde_json::from_value(started)?)
}

impl Planned {
    /// Has the cluster check an operation without starting it.
    pub async fn check(cluster: &Cluster, kind: Kind, target: &Machine, items: Vec<Item>) -> Result<Self> {
        let request = Request { kind, target: target.id.parse()?, items, dry_run: true };
        let Started { users, replicas, .. } = start(cluster, &request).await?;
        Ok(Self { request: Request { dry_run: false, ..request }, target: target.clone(), users, replicas })
    }

    /// The lines of the plan that name its users.
    pub fn describe(&self, when: &str) -> impl Iterator<Item = String> {
        self.replicas.iter().map(move |name| format!("Stop {name} {when}."))
    }

    /// Runs the operation, and `exchange` beside it. If that fails, the operation is undone.
    pub async fn run(&self, cluster: &Cluster, exchange: impl AsyncFnOnce(Channel) -> Result) -> Result {
        let id = start(cluster, &self.request).await?.id;
        if self.request.kind == Kind::Move {
            say(format!(
                "The move continues if you press Ctrl-C. To undo it, run proactl volume cancel {id}"
            ));
        }
        let mut outcome =
            std::pin::pin!(follow(cluster, id, !self.users.is_empty() && self.request.kind != Kind::Export));
        tokio::select! {
            result = &mut outcome => result,
            result = exchange(Channel { peer: cluster.on(&self.target), id }) => match result {
                Err(error) if cancel(cluster, id).await.is_ok() => Err(error.hint("nothing was changed")),
                Ok(()) | Err(_) => outcome.await,
            },
        }
    }

    /// Waits until the services that were stopped are running again.
    pub async fn wait_for_services(&self, cluster: &Cluster) -> Result {
        let deadline = std::time::Instant::now() + SETTLE_TIMEOUT;
        while !self.users.is_empty() {
            sleep(2 * POLL_INTERVAL).await;
            let mut services = retry(RESPONSE_TIMEOUT, || cluster.view()).await?.services;
            services.retain(|it| self.users.contains(it.name.as_str()) && it.ready < it.desired);
            let has_waited = std::time::Instant::now() + SETTLE_TIMEOUT - RESPONSE_TIMEOUT / 3 > deadline;
            let is_starting = |state| state == State::Updating || (state == State::Waiting && !has_waited);
            if !services.iter().any(|it| is_starting(it.state)) || std::time::Instant::now() > deadline {
                services.iter().for_each(|it| {
                    eprintln!("warning: {} is {}; see fleetctl list-services", it.name, it.state)
                });
                break;
            }
        }
        Ok(())
    }
}

async fn follow(cluster: &Cluster, id: u64, shows_phases: bool) -> Result {
    let mut shown = "";
    loop {
        let all = retry(SETTLE_TIMEOUT, || list(cluster))
            .await
            .map_err(|it| it.hint("see proactl volume status"))?;
        let operation = all.get(&id).ok_or("the store was restored meanwhile; see fleetctl list-volumes")?;
        match (operation.phase, &operation.error) {
            (Phase::Done, _) => return Ok(()),
            (_, Some(error)) => {
                return Err(Error::from(format!("{} was undone: {error}", operation.describe())));
            }
            (phase, None) if shows_phases && shown != phase.describe() => {
                shown = phase.describe();
                say(format!("  {shown}"));
            }
            (_, None) => {}
        }
        sleep(POLL_INTERVAL).await;
    }
}
