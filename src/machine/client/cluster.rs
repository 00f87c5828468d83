//! The connection to a cluster: the choice of an endpoint for each machine, and failover between endpoints.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures_util::{StreamExt, stream::FuturesUnordered};
use http::{Request, Response, header, request::Builder};
use hyper::body::Incoming;
use proa_fleet_client::OWN_CLIENT;
use proa_fleet_model::exec::Frame;
use proa_machine_api::context::Context;
use proa_machine_api::inventory::Machine;
use proa_machine_api::route::{Json, Payload, Route, Stream, TARGET_HEADER};
use proa_machine_api::status::{Hello, Status};
use proa_machine_api::task::Task;
use proa_machine_api::view::View;
use proa_machine_api::{About, Code, Error, Result, routes};
use proa_transport::tls::{ClientTls, Pass};
use serde::{Serialize, de::DeserializeOwned};
use serde_json::Value;
use tokio::time::{Instant, timeout, timeout_at};

use crate::liveness;
use crate::wire::{self, Body, full};

const HELLO_TIMEOUT: Duration = Duration::from_secs(10);
/// The wait for further endpoints after one that is ready. Their machines can still be reached through that one.
const STRAGGLER_WAIT: Duration = Duration::from_millis(200);
const READ_TIMEOUT: Duration = Duration::from_secs(30);
/// Long enough to unpack or verify a snapshot of the largest store.
const CHANGE_TIMEOUT: Duration = Duration::from_secs(1800);

/// A cluster with at least one endpoint that has responded.
pub struct Cluster {
    /// Its context, with the endpoints that are ready first.
    pub context: Context,
    tls: Option<ClientTls>,
    /// The machines that are endpoints, by ID.
    direct: BTreeMap<String, String>,
    /// The endpoint of the last successful request for each machine ID; the empty ID stands for any machine.
    last_used: Mutex<BTreeMap<String, String>>,
}

/// The recipient of requests: one machine, or any.
#[derive(Clone, Copy)]
pub struct Peer<'a> {
    cluster: &'a Cluster,
    machine: Option<&'a Machine>,
}

impl Cluster {
    /// Contacts all endpoints at once.
    ///
    /// # Errors
    /// The identity is invalid, or no endpoint responds.
    pub async fn connect(context: Context) -> Result<Self> {
        Self::contact(context, STRAGGLER_WAIT).await
    }

    /// Like [`Self::connect`], and waits for slow endpoints too. The others may not know such a machine.
    ///
    /// # Errors
    /// The same.
    pub async fn connect_to_all(context: Context) -> Result<Self> {
        Self::contact(context, HELLO_TIMEOUT).await
    }

    async fn contact(mut context: Context, straggler_wait: Duration) -> Result<Self> {
        let pass = context
            .identity
            .as_ref()
            .map(|path| Pass::Person(path.into()))
            .or_else(|| Pass::of_machine().ok().flatten());
        let tls = pass.map(|pass| ClientTls::new(pass.into())).transpose()?;
        let mut responses = Vec::new();
        let mut errors = Vec::new();
        let mut pending: FuturesUnordered<_> =
            context.endpoints.iter().map(|it| hello(it.clone(), tls.clone())).collect();
        let mut deadline = Instant::now() + HELLO_TIMEOUT;
        while let Ok(Some(result)) = timeout_at(deadline, pending.next()).await {
            match result {
                Ok((address, hello)) => {
                    deadline = deadline.min(
                        Instant::now() + if hello.is_ready { straggler_wait } else { 5 * straggler_wait },
                    );
                    responses.push((address, hello));
                }
                Err(error) => errors.push(error),
            }
        }
        if responses.is_empty() {
            if !errors.is_empty()
                && let Some(locked) = crate::unlock::find_locked(&context.endpoints).await
            {
                return Err(locked);
            }
            let timed_out =
                Error::new(Code::Unreachable, format!("no response from {}", context.endpoints.join(", ")));
            return Err(errors.into_iter().min_by_key(|error| error.code.status()).unwrap_or(timed_out));
        }
        let rank = |endpoint: &String| {
            responses.iter().find(|(it, _)| it == endpoint).map_or(2, |(_, it)| u8::from(!it.is_ready))
        };
        context.endpoints.sort_by_key(rank);
        let direct = responses.into_iter().map(|(address, hello)| (hello.id, address)).collect();
        Ok(Self { context, tls, direct, last_used: Mutex::default() })
    }

    /// Whichever endpoint responds.
    pub fn any(&self) -> Peer<'_> {
        Peer { cluster: self, machine: None }
    }

    /// One machine.
    pub fn on<'a>(&'a self, machine: &'a Machine) -> Peer<'a> {
        Peer { cluster: self, machine: Some(machine) }
    }

    /// The path of the identity file.
    pub fn identity(&self) -> Option<&Path> {
        self.context.identity.as_deref().map(Path::new)
    }

    /// The ID of the preferred endpoint's machine.
    pub fn first_id(&self) -> Option<&String> {
        self.direct.iter().find(|(_, address)| **address == self.context.endpoints[0]).map(|(id, _)| id)
    }

    /// Whether a machine responds at its own address, without an endpoint in between.
    pub async fn responds_directly(&self, machine: &Machine) -> bool {
        let response = timeout(HELLO_TIMEOUT, hello(machine.endpoint(), self.tls.clone())).await;
        matches!(response, Ok(Ok((_, hello))) if hello.id == machine.id)
    }

    /// Sorts machines for an operation after which they forward no more requests: endpoints come last.
    pub fn endpoints_last(&self, machines: &mut [Machine]) {
        machines.sort_by_key(|it| (self.direct.contains_key(&it.id), self.first_id() == Some(&it.id)));
    }

    /// All machines, including those that are down.
    ///
    /// # Errors
    /// No endpoint responds.
    pub async fn machines(&self) -> Result<Vec<Machine>> {
        let mut all: Vec<Machine> = self.any().get(routes::MACHINES, "").await?;
        // Machines that have not formed a store yet do not know each other.
        for id in self.direct.keys() {
            if all.iter().all(|machine| machine.id != *id) {
                let machine = Machine { id: id.clone(), ..Machine::default() };
                let known: Vec<Machine> =
                    self.on(&machine).get(routes::MACHINES, "").await.unwrap_or_default();
                all.extend(known.into_iter().find(|it| it.id == *id));
            }
        }
        all.sort_by(|a, b| a.name.cmp(&b.name));
        Ok(all)
    }

    /// The cluster's state in the store.
    ///
    /// # Errors
    /// The store is unavailable.
    pub async fn view(&self) -> Result<View> {
        self.any().get(routes::CLUSTER, "").await
    }

    /// Sends a request to the API of fleetd or of the update server. `path` must be percent-encoded.
    ///
    /// # Errors
    /// That daemon's message.
    pub async fn delegate(
        &self,
        route: Route<Stream, Stream>,
        method: &str,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value> {
        let request =
            self.any().request(route, path).method(method).header(header::CONTENT_TYPE, "application/json");
        let response = self.any().send(request, full(body.map(|it| it.to_string()).unwrap_or_default()));
        let response = timeout(READ_TIMEOUT, response).await.map_err(|_| timed_out())??;
        Ok(serde_json::from_slice(&wire::read(response.into_body()).await?).unwrap_or_default())
    }

    fn last_used(&self) -> MutexGuard<'_, BTreeMap<String, String>> {
        self.last_used.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

async fn hello(address: String, tls: Option<ClientTls>) -> Result<(String, Hello)> {
    let request = Request::get(routes::HELLO.0.path).body(full(""))?;
    let response = wire::accept(wire::send(&address, tls.as_ref(), request).await?).await.about(&address)?;
    Ok((address, parse(response).await?))
}

async fn parse<T: DeserializeOwned>(response: Response<Incoming>) -> Result<T> {
    serde_json::from_slice(&wire::read(response.into_body()).await?).about("invalid response")
}

fn timed_out() -> Error {
    Error::new(Code::Unreachable, "the request timed out")
}

/// Errors of all methods start with the machine's name. `rest` follows the route's path and must be percent-encoded.
impl Peer<'_> {
    fn id(&self) -> &str {
        self.machine.map_or("", |machine| &machine.id)
    }

    fn named<T>(self, result: Result<T>) -> Result<T> {
        match self.machine {
            Some(machine) => result.about(&machine.name),
            None => result,
        }
    }

    /// The endpoints, the most promising first.
    fn endpoints(self) -> Vec<String> {
        let (mut all, last_used) = (self.cluster.context.endpoints.clone(), self.cluster.last_used());
        let preferred = [last_used.get(self.id()), self.cluster.direct.get(self.id()), last_used.get("")];
        all.sort_by_key(|endpoint| preferred.map(|it| it != Some(endpoint)));
        all
    }

    /// The head of a request.
    pub fn request<I, O>(self, Route(route, _): Route<I, O>, rest: &str) -> Builder {
        let request = Request::builder()
            .method(route.method)
            .uri(format!("{}{rest}", route.path))
            .header(OWN_CLIENT.0, OWN_CLIENT.1);
        self.machine.iter().fold(request, |request, machine| request.header(TARGET_HEADER, &machine.id))
    }

    /// Sends a request once, and returns a successful response as soon as its head arrives.
    pub async fn send(self, request: Builder, body: Body) -> Result<Response<Incoming>> {
        // Only a read can be repeated, so one finds the endpoint.
        if self.cluster.context.endpoints.len() > 1 {
            self.open(routes::PING, "").await?;
        }
        let response =
            liveness::send(&self.endpoints()[0], self.cluster.tls.as_ref(), request.body(body)?).await;
        self.named(wire::accept(self.named(response)?).await)
    }

    /// Sends a GET request, through another endpoint if necessary.
    pub async fn open<I, O>(self, route: Route<I, O>, rest: &str) -> Result<Response<Incoming>> {
        let (mut failure, mut was_forwarded) = (timed_out(), false);
        for endpoint in self.endpoints() {
            let is_direct = self.cluster.direct.get(self.id()) == Some(&endpoint);
            let is_other_machine = !is_direct && self.cluster.direct.values().any(|it| *it == endpoint);
            if was_forwarded && is_other_machine {
                continue;
            }
            let request = self.request(route, rest).method("GET").body(full(""))?;
            let response =
                timeout(READ_TIMEOUT, wire::send(&endpoint, self.cluster.tls.as_ref(), request)).await;
            match response.unwrap_or_else(|_| Err(timed_out())) {
                Err(error) if !was_forwarded => failure = error,
                Err(_) => {}
                Ok(response) => match wire::accept(response).await {
                    Err(error) if error.code == Code::Unreachable => {
                        (failure, was_forwarded) = (error, self.machine.is_some())
                    }
                    result => {
                        self.cluster.last_used().insert(self.id().to_owned(), endpoint);
                        return self.named(result);
                    }
                },
            }
        }
        self.named(Err(failure))
    }

    /// Reads JSON.
    pub async fn get<T: DeserializeOwned>(self, route: Route<(), Json<T>>, rest: &str) -> Result<T> {
        self.named(parse(self.open(route, rest).await?).await)
    }

    /// Reads JSON from fleetd's API.
    pub async fn get_from_fleet<T: DeserializeOwned>(self, path: &str) -> Result<T> {
        self.named(parse(self.open(routes::FLEET, path).await?).await)
    }

    /// Reads the status.
    pub async fn status(self) -> Result<Status> {
        self.get(routes::STATUS, "").await
    }

    /// Sends a stream and reads JSON.
    pub async fn upload<T: DeserializeOwned>(
        self,
        route: Route<Stream, Json<T>>,
        rest: &str,
        body: Body,
    ) -> Result<T> {
        self.exchange(self.request(route, rest), body).await
    }

    async fn exchange<T: DeserializeOwned>(self, request: Builder, body: Body) -> Result<T> {
        self.named(parse(self.send(request, body).await?).await)
    }

    /// Sends and reads JSON.
    pub async fn call<I: Payload, T: DeserializeOwned>(
        self,
        route: Route<I, Json<T>>,
        rest: &str,
        body: &I::Value,
    ) -> Result<T> {
        let response = timeout(
            CHANGE_TIMEOUT,
            self.exchange(self.request(route, rest), full(serde_json::to_vec(body)?)),
        )
        .await;
        response.unwrap_or_else(|_| self.named(Err(timed_out())))
    }

    /// Runs a task or a log query, passes each line of its output to `line`, and returns its exit status.
    pub async fn run<T: Serialize>(
        self,
        route: Route<Json<T>, Stream>,
        body: &T,
        line: impl FnMut(&str),
    ) -> Result<u8> {
        let response = self.send(self.request(route, ""), full(serde_json::to_vec(body)?)).await?;
        self.lines(response.into_body(), line).await
    }

    /// Passes each line in the frames of a command to `line`, and returns its exit status.
    pub async fn lines(self, mut body: Incoming, mut line: impl FnMut(&str)) -> Result<u8> {
        const MAX_LINE_BYTES: usize = 1 << 20;
        let (mut received, mut streams) = (Vec::new(), [Vec::new(), Vec::new()]);
        let mut emit = |bytes: &[u8]| String::from_utf8_lossy(bytes).lines().for_each(&mut line);
        while let Some(bytes) = self.named(wire::chunk(&mut body).await)? {
            received.extend_from_slice(&bytes);
            while let Some(frame) = Frame::decode(&mut received)? {
                let (stream, bytes) = match frame {
                    Frame::Stdout(bytes) => (&mut streams[0], bytes),
                    Frame::Stderr(bytes) => (&mut streams[1], bytes),
                    Frame::Exit(status) => {
                        streams.iter().for_each(|rest| emit(rest));
                        return Ok(status);
                    }
                    _ => continue,
                };
                stream.extend(bytes);
                let end = stream.iter().rposition(|byte| *byte == b'\n').map(|at| at + 1);
                emit(
                    stream
                        .drain(..end.unwrap_or(if stream.len() > MAX_LINE_BYTES { stream.len() } else { 0 }))
                        .as_slice(),
                );
            }
        }
        self.named(Err(wire::interrupted()))
    }

    /// Runs a task that must succeed. The error has its last line of output.
    pub async fn task(self, task: Task) -> Result {
        let mut last = String::new();
        match self.run(routes::TASK, &task, |line| line.clone_into(&mut last)).await? {
            0 => Ok(()),
            _ => self.named(Err(last.into())),
        }
    }
}
