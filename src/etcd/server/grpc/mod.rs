//! The v3 gRPC services over one member.
//!
//! A service checks a request, asks the node or the hub, and fills in the
//! header; what a request means is decided in the store.

mod answers;
mod auth;
mod cluster;
mod codec;
pub(crate) mod deadline;
mod degraded;
mod election;
mod health;
mod kv;
mod lease;
mod lock;
mod maintenance;
/// The generated service traits.
pub(crate) mod pb;
mod queue;
mod rights;
mod scans;
pub(crate) mod watch;

use std::future::ready;
use std::sync::Arc;
use std::time::Duration;

use deadline::Deadline;
use futures_util::{Stream, StreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper::body::Incoming;
use pb::auth_server::AuthServer;
use pb::cluster_server::ClusterServer;
use pb::health::health_server::HealthServer;
use pb::kv_server::KvServer;
use pb::lease_server::LeaseServer;
use pb::maintenance_server::MaintenanceServer;
use pb::v3electionpb::election_server::ElectionServer;
use pb::v3lockpb::lock_server::LockServer;
use proa_etcd_api::command::{Command, Requester};
use proa_etcd_api::etcdserverpb::{Member, ResponseHeader};
use proa_etcd_api::{EtcdError, command::command::Op};
use proa_etcd_member::{node::Node, watch::hub::Hub};
use proa_etcd_store::{Need, Reply};
use proa_transport::tls::server::ClientName;
use prost::Message as _;
use tokio::sync::Semaphore;
use tonic::body::Body;
use tonic::codec::CompressionEncoding::{self, Gzip};
use tonic::codegen::{BoxStream, Service};
use tonic::{Code, Request, Status};

use crate::auth::{Auth, Credentials, OwnConnection};
use crate::ending::{self, Ending};
use crate::metrics::{Call, Detail, KeyCount, count_received};
use crate::{guests::Guests, lessor::Lessor, space::Space, visitors::Visitors};
use health::Probes;
use queue::Queues;

/// What a message may have beyond `--max-request-bytes`.
///
/// Source: etcd's `grpcOverheadBytes`.
pub(crate) const OVERHEAD_BYTES: usize = 512 * 1024;

/// Bounds on what clients may ask for.
#[derive(Clone, Copy, Debug)]
pub struct Limits {
    /// `--max-request-bytes`.
    pub request_bytes: usize,
    /// `--max-txn-ops`.
    pub txn_ops: usize,
    /// `--max-concurrent-streams`.
    pub streams: u32,
    /// `--experimental-watch-progress-notify-interval`.
    pub progress_every: Duration,
    /// `--election-timeout` in milliseconds.
    pub election_ms: u64,
    /// `--quota-backend-bytes`.
    pub quota_bytes: u64,
}

/// What all services share.
#[derive(Clone)]
pub struct Front {
    /// The member.
    pub node: Node,
    /// Its watchers.
    pub hub: Arc<Hub>,
    /// Who asks, and whether they may.
    pub auth: Arc<Auth>,
    /// Its leases' deadlines.
    pub lessor: Arc<Lessor>,
    /// Whether there is room to write.
    pub space: Arc<Space>,
    /// What serves the v2 API; nothing when it is switched off.
    pub v2: Option<Arc<crate::v2::V2>>,
    /// `--cors` and `--host-whitelist`.
    pub visitors: Visitors,
    /// `--enable-grpc-gateway`: whether the v3 API is served in JSON as well.
    pub serves_json: bool,
    /// Bounds on requests.
    pub limits: Limits,
    /// A place for each call that the JSON gateway may have under way: to the services
    /// it is one more connection, with `--max-concurrent-streams` of its own.
    pub json_calls: Arc<Semaphore>,
    /// The queues of long reads.
    pub scans: Arc<scans::Scans>,
    /// `--metrics`.
    pub metrics: Detail,
    /// How many keys there are.
    pub keys: Arc<KeyCount>,
    /// Whether the member ends.
    pub ending: Ending,
    /// What those are held to who come in by a cluster's key.
    pub guests: Arc<Guests>,
    /// By which URL every member is reached from here; `None` if each is by its own.
    pub only_url: Option<String>,
}

impl Front {
    /// The members, as those who ask here can reach them.
    pub fn members(&self) -> Vec<Member> {
        let mut members = self.node.members();
        if let Some(url) = &self.only_url {
            members.iter_mut().for_each(|member| member.client_urls = vec![url.clone()]);
        }
        members
    }

    /// This member's header at `revision`.
    pub fn header(&self, revision: i64) -> ResponseHeader {
        self.node.header(revision)
    }

    /// `given` with what only the server knows.
    fn complete(&self, given: &mut Option<ResponseHeader>) {
        let revision = given.as_ref().map_or(0, |header| header.revision);
        *given = Some(self.header(revision));
    }

    /// Who sent a request: the first thing that every call asks.
    async fn caller<T: Sync>(&self, request: &Request<T>) -> Result<Requester, Status> {
        if !self.node.is_auth_enabled() {
            return Ok(Requester::default());
        }
        let credentials = Credentials::of(request);
        self.auth.identify(&credentials).await.map_err(refuse)
    }

    /// Lets a caller in as of the newest state; for what reads no keys.
    fn admit_now(&self, by: &Requester, needs: &[Need<'_>]) -> Result<(), Status> {
        self.auth.admit(by, needs, &self.node.view()).map(drop).map_err(refuse)
    }

    /// Checks a command and whether `by` may do it, has it agreed on and
    /// applied, and gives its answer.
    async fn propose(&self, by: &Requester, op: Op) -> Result<Reply, Status> {
        if self.space.refuses(&op) {
            return Err(refuse(EtcdError::NoSpace));
        }
        let command = Command { op: Some(op) };
        proa_etcd_store::check(&command, self.limits.txn_ops).map_err(refuse)?;
        if command.encoded_len() > self.limits.request_bytes {
            return Err(refuse(EtcdError::RequestTooLarge));
        }
        let Some(op) = command.op else { return Ok(Reply::Nothing) };
        self.auth.propose(by, op).await.map_err(refuse)
    }
}

/// The gRPC status of a refusal.
pub fn refuse(error: EtcdError) -> Status {
    Status::new(Code::from_i32(error.code() as i32), error.text())
}

/// An answer of another kind than its command: the store and this crate are
/// not of one version.
fn unexpected(reply: &Reply) -> Status {
    Status::internal(format!("unexpected response from the store: {reply:?}"))
}

/// What a member without a vote answers; of ranges only those that may be old.
///
/// Source: etcd's `isRPCSupportedForLearner` and its stream interceptor.
fn serves_as_learner(path: &str) -> bool {
    matches!(
        path,
        "/etcdserverpb.KV/Range" | "/etcdserverpb.Maintenance/Status" | "/etcdserverpb.Maintenance/Snapshot"
    )
}

/// Whether a call's answers go on for as long as its client wants them to.
fn goes_on(path: &str) -> bool {
    matches!(
        path,
        "/etcdserverpb.Watch/Watch"
            | "/etcdserverpb.Lease/LeaseKeepAlive"
            | "/v3electionpb.Election/Observe"
            | "/grpc.health.v1.Health/Watch"
    )
}

/// Whether a call waits for other clients before it is answered.
fn waits_for_others(path: &str) -> bool {
    matches!(path, "/v3lockpb.Lock/Lock" | "/v3electionpb.Election/Campaign")
}

/// Whether who asks would rather hear that there is no leader than wait for one.
///
/// Source: etcd's `rpctypes.MetadataRequireLeaderKey`.
pub(crate) fn needs_leader(headers: &http::HeaderMap) -> bool {
    headers.get("hasleader").is_some_and(|value| value == "true")
}

/// The compression of a request's messages, for code that decodes them without a generated service.
///
/// # Errors
/// `UNIMPLEMENTED` for an encoding other than gzip.
pub(crate) fn request_encoding(headers: &http::HeaderMap) -> Result<Option<CompressionEncoding>, Status> {
    match headers.get("grpc-encoding") {
        None => Ok(None),
        Some(name) if name == "identity" => Ok(None),
        Some(name) if name == "gzip" => Ok(Some(Gzip)),
        Some(name) => Err(Status::unimplemented(format!(
            "unsupported grpc-encoding {name:?}: expected gzip or identity"
        ))),
    }
}

/// `answers` for a client that wants to hear when there is no leader any more, for
/// `patience`. The end of the answers ends them, though a leader could still be lost.
fn while_led<T: Send + 'static>(
    answers: impl Stream<Item = Result<T, Status>> + Send + 'static,
    node: Node,
    patience: Duration,
) -> BoxStream<T> {
    let lost = stream::once(leader_lost(node, patience)).map(|lost| Some(Err(lost)));
    let answers = answers.map(Some).chain(stream::once(ready(None)));
    let whole = stream::select(answers, lost).take_while(|answer| ready(answer.is_some()));
    Box::pin(whole.filter_map(ready))
}

/// What ends a stream that needs a leader, when there has been none for `patience`.
async fn leader_lost(node: Node, patience: Duration) -> Status {
    let mut status = node.status();
    loop {
        let lost = status.wait_for(|status| status.leader_id == 0).await.is_ok();
        let back = async { status.wait_for(|status| status.leader_id != 0).await.is_ok() };
        if !lost || !matches!(tokio::time::timeout(patience, back).await, Ok(true)) {
            return refuse(EtcdError::NoLeader);
        }
    }
}

/// The services behind one door.
#[derive(Clone)]
pub struct Services {
    front: Arc<Front>,
    kv: KvServer<Front>,
    lease: LeaseServer<Front>,
    cluster: ClusterServer<Front>,
    maintenance: MaintenanceServer<Front>,
    lock: LockServer<Queues>,
    election: ElectionServer<Queues>,
    auth: AuthServer<Front>,
    health: HealthServer<Probes>,
}

impl Services {
    /// All services of `front`.
    pub fn new(front: &Arc<Front>) -> Self {
        let bytes = front.limits.request_bytes + OVERHEAD_BYTES;
        let queues = Arc::new(Queues { front: Arc::clone(front) });
        let shared = Arc::clone(front);
        let front = || Arc::clone(front);
        // The limit applies to a message both before and after decompression.
        macro_rules! configured {
            ($server:expr) => {
                $server.max_decoding_message_size(bytes).accept_compressed(Gzip)
            };
        }
        Self {
            front: shared,
            kv: configured!(KvServer::from_arc(front())),
            lease: configured!(LeaseServer::from_arc(front())),
            cluster: configured!(ClusterServer::from_arc(front())),
            maintenance: configured!(MaintenanceServer::from_arc(front())),
            lock: configured!(LockServer::from_arc(Arc::clone(&queues))),
            election: configured!(ElectionServer::from_arc(queues)),
            auth: configured!(AuthServer::from_arc(front())),
            health: configured!(HealthServer::new(Probes)),
        }
    }

    /// Answers one gRPC request from the network.
    pub async fn answer(&self, mut request: http::Request<Incoming>) -> http::Response<Body> {
        // Only what came as gRPC speaks for the connection it came on.
        if let Some(name) = request.extensions_mut().remove::<ClientName>() {
            request.extensions_mut().insert(OwnConnection(name));
        }
        // tonic would take a reset stream for one that the client has closed in order.
        let body = |body: Incoming| Body::new(body.map_err(|error| Status::internal(error.to_string())));
        self.call(request.map(body)).await
    }

    /// Answers one gRPC request, wherever it comes from.
    pub async fn call(&self, request: http::Request<Body>) -> http::Response<Body> {
        let Some(call) = Call::begin(request.uri().path(), request.headers()) else {
            return self.dispatch(request).await;
        };
        let counts = call.counts();
        let request = request.map(|body| count_received(counts, body));
        let response = match Deadline::of(request.headers()) {
            Ok(None) => self.dispatch(request).await,
            // Boxed, so that calls without a deadline need no room for the timer.
            Ok(Some(deadline)) if counts.rpc().server_streams => {
                Box::pin(deadline.enforce_on_stream(self.dispatch(request))).await
            }
            Ok(Some(deadline)) => Box::pin(deadline.enforce(self.dispatch(request))).await,
            Err(status) => status.into_http(),
        };
        call.count_sent(response)
    }

    async fn dispatch(&self, request: http::Request<Body>) -> http::Response<Body> {
        let (ending, node) = (&self.front.ending, &self.front.node);
        if waits_for_others(request.uri().path()) {
            return tokio::select! {
                biased;
                answer = self.ask(request) => answer,
                () = ending.begun() => ending::stopped().into_http(),
                // The call may have had an effect, unlike one that is refused as degraded.
                _ = degraded::withdrawn(node.clone()) => refuse(EtcdError::Timeout).into_http(),
            };
        }
        let goes_on = goes_on(request.uri().path());
        let follows_state = goes_on && degraded::is_refused(request.uri().path());
        let mut answer = self.ask(request).await;
        if follows_state {
            answer = answer.map(|answers| degraded::cut(node, answers));
        }
        if goes_on { answer.map(|answers| ending.cut(answers)) } else { answer }
    }

    /// What is said at once to a request that this member cannot serve as things are.
    fn refusal(&self, path: &str, headers: &http::HeaderMap) -> Option<Status> {
        let now = self.front.node.now();
        if now.is_learner && !serves_as_learner(path) {
            return Some(refuse(EtcdError::NotSupportedForLearner));
        }
        if now.health.is_withdrawn && degraded::is_refused(path) {
            drop(now);
            return Some(degraded::refusal(&self.front.node));
        }
        (now.leader_id == 0 && needs_leader(headers)).then(|| refuse(EtcdError::NoLeader))
    }

    async fn ask(&self, request: http::Request<Body>) -> http::Response<Body> {
        let service = request.uri().path().split('/').nth(1).unwrap_or_default();
        if let Some(status) = self.refusal(request.uri().path(), request.headers()) {
            return status.into_http();
        }
        // The generated services are always ready: no need to ask them.
        let answer = match service {
            "etcdserverpb.KV" => self.kv.clone().call(request).await,
            "etcdserverpb.Watch" => Ok(match goes_on(request.uri().path()) {
                true => watch::serve(&self.front, request),
                false => Status::unimplemented("unknown method").into_http(),
            }),
            "etcdserverpb.Lease" => self.lease.clone().call(request).await,
            "etcdserverpb.Cluster" => self.cluster.clone().call(request).await,
            "etcdserverpb.Maintenance" => self.maintenance.clone().call(request).await,
            "v3lockpb.Lock" => self.lock.clone().call(request).await,
            "v3electionpb.Election" => self.election.clone().call(request).await,
            "etcdserverpb.Auth" => self.auth.clone().call(request).await,
            "grpc.health.v1.Health" => self.health.clone().call(request).await,
            _ => Ok(Status::unimplemented(format!("unknown service {service}")).into_http()),
        };
        match answer {
            Ok(answer) => answer,
            Err(never) => match never {},
        }
    }
}
