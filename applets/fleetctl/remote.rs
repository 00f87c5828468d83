//! fleetd's API as calls.

mod batch;

use std::{cell::Cell, path::Path, time::Duration};

use http::{Method, Response, StatusCode, header::CONTENT_TYPE};
use hyper::body::{Bytes, Incoming};
use proa_base::known::{Gap, Partial};
use proa_base::percent::component as encode;
use proa_fleet_client::{
    OPEN, OWN_CLIENT,
    client::{self, Endpoint},
};
use proa_fleet_model::journal::ALLOW_STALE;
use proa_fleet_model::{
    api::{ErrorBody, Machine, MachinePage, Unit, UnitPage, UnitState, UnitStatePage},
    cordon::Cordon,
    registry::CordonRecord,
};
use serde::de::DeserializeOwned;

/// How long one answer may take when nobody says otherwise.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(10);
/// Pages of one list: 65535 pages of 100 units are more than a cluster can have.
const MAX_PAGES: usize = 1 << 16;

/// Why a call did not succeed; one line for the user.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// No answer.
    #[error(transparent)]
    Client(#[from] client::Error),
    /// fleetd said no.
    #[error("{message}")]
    Refused {
        /// The HTTP status.
        status: StatusCode,
        /// fleetd's words.
        message: String,
    },
    /// Whoever answered is no fleetd.
    #[error("cannot parse the response from {endpoint}: {text}")]
    Garbage {
        /// Who answered.
        endpoint: Endpoint,
        /// What is wrong with it.
        text: String,
    },
}

/// One fleetd.
pub struct Remote {
    endpoints: Vec<Endpoint>,
    current: Cell<usize>,
    timeout: Duration,
    is_open: Cell<bool>,
    allows_stale: Cell<bool>,
}

impl Remote {
    /// The fleetd at any of `endpoints`, or else the one on this machine.
    pub fn new(endpoints: Vec<Endpoint>, timeout: Option<Duration>) -> Self {
        let endpoints = if endpoints.is_empty() { vec![local()] } else { endpoints };
        Self {
            endpoints,
            current: Cell::new(0),
            timeout: timeout.unwrap_or(DEFAULT_TIMEOUT),
            is_open: Cell::new(false),
            allows_stale: Cell::new(false),
        }
    }

    /// The endpoint that has responded last.
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoints[self.current.get()]
    }

    /// Runs a read, and again on the last known records if the store is unavailable. Later reads then use those too.
    pub async fn or_stale<T>(
        &self,
        read: impl AsyncFn() -> Result<T, super::Error>,
    ) -> Result<Partial<T>, super::Error> {
        match read().await {
            Err(
                // fleetd may still be trying the members that are down.
                error @ super::Error::Remote(
                    Error::Refused { status: StatusCode::SERVICE_UNAVAILABLE, .. }
                    | Error::Client(client::Error::Late { .. }),
                ),
            ) if !self.allows_stale.replace(true) => {
                let gaps = vec![Gap::new("the current state, so this uses the last known one", &error)];
                read().await.map(|value| Partial { value, gaps }).or(Err(error))
            }
            result => result.map(|value| Partial { value, gaps: Vec::new() }),
        }
    }

    /// Whether an answer has said that no key closes the cluster.
    pub fn is_open(&self) -> bool {
        self.is_open.get()
    }

    /// All units, perhaps with summaries instead of their files.
    pub async fn units(&self) -> Result<Vec<Unit>, Error> {
        let part = |page: UnitPage| (page.units, page.next_page_token);
        self.pages("/fleet/v1/units", part).await
    }

    /// All states.
    pub async fn states(&self) -> Result<Vec<UnitState>, Error> {
        let part = |page: UnitStatePage| (page.states, page.next_page_token);
        self.pages("/fleet/v1/state", part).await
    }

    /// All machines.
    pub async fn machines(&self) -> Result<Vec<Machine>, Error> {
        let part = |page: MachinePage| (page.machines, page.next_page_token);
        self.pages("/fleet/v1/machines", part).await
    }

    /// All cordons.
    pub async fn cordons(&self) -> Result<Vec<Cordon>, Error> {
        self.get("/fleet/v1/cordons").await
    }

    /// The cordon of one machine, or `None` when it takes units.
    pub async fn cordon(&self, machine: &str) -> Result<Option<Cordon>, Error> {
        match self.get(&cordon_path(machine)).await {
            Ok(cordon) => Ok(Some(cordon)),
            Err(Error::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Keeps units away from a machine.
    pub async fn put_cordon(&self, machine: &str, record: &CordonRecord) -> Result<(), Error> {
        let body = serde_json::to_vec(record).expect("a cordon becomes JSON");
        let answer = self.send(Method::PUT, &cordon_path(machine), Some(body)).await?;
        self.accept(answer).await.map(drop)
    }

    /// Gives units to a machine again.
    pub async fn delete_cordon(&self, machine: &str) -> Result<(), Error> {
        let answer = self.send(Method::DELETE, &cordon_path(machine), None).await?;
        self.accept(answer).await.map(drop)
    }

    /// One unit, or `None` when there is none.
    pub async fn unit(&self, name: &str) -> Result<Option<Unit>, Error> {
        match self.get(&unit_path(name)).await {
            Ok(unit) => Ok(Some(unit)),
            Err(Error::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Has a unit stopped and started.
    pub async fn restart(&self, name: &str) -> Result<(), Error> {
        let answer = self.send(Method::POST, &format!("{}/restart", unit_path(name)), None).await?;
        self.accept(answer).await.map(drop)
    }

    /// Forgets a unit; `false` when there was none.
    pub async fn delete(&self, name: &str) -> Result<bool, Error> {
        let answer = self.send(Method::DELETE, &unit_path(name), None).await?;
        match self.accept(answer).await {
            Ok(_) => Ok(true),
            Err(Error::Refused { status: StatusCode::NOT_FOUND, .. }) => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// The journal or the status of a unit: an answer whose body is text.
    pub async fn text(&self, name: &str, rest: &str) -> Result<Response<Incoming>, Error> {
        self.download(&format!("{}/{rest}", unit_path(name))).await
    }

    /// A successful response whose body has not been read.
    pub async fn download(&self, path: &str) -> Result<Response<Incoming>, Error> {
        let answer = self.send(Method::GET, path, None).await?;
        if answer.status().is_success() {
            return Ok(answer);
        }
        match self.accept(answer).await {
            Err(error) => Err(error),
            Ok(_) => unreachable!("accept returns an error for a status that is no success"),
        }
    }

    /// Posts a stream to a resource of a unit, and returns the response's stream.
    pub async fn stream(
        &self,
        name: &str,
        resource: &str,
        content_type: &str,
        body: impl client::Upload,
    ) -> Result<Incoming, Error> {
        self.upload(&format!("{}/{resource}", unit_path(name)), content_type, body).await
    }

    /// Posts a stream, and returns the response's stream.
    pub async fn upload(
        &self,
        path: &str,
        content_type: &str,
        body: impl client::Upload,
    ) -> Result<Incoming, Error> {
        let headers = [OWN_CLIENT, ("content-type", content_type)];
        let response =
            client::stream(self.endpoint(), Method::POST, path, body, &headers, self.timeout).await?;
        if response.status().is_success() {
            return Ok(response.into_body());
        }
        Err(self.accept(response).await.expect_err("the status is not a success"))
    }

    async fn put(&self, name: &str, unit: &Unit) -> Result<(), Error> {
        let body = serde_json::to_vec(unit).expect("a unit becomes JSON");
        let answer = self.send(Method::PUT, &unit_path(name), Some(body)).await?;
        self.accept(answer).await.map(drop)
    }

    async fn pages<P: DeserializeOwned, T>(
        &self,
        path: &str,
        part: fn(P) -> (Vec<T>, String),
    ) -> Result<Vec<T>, Error> {
        let mut all = Vec::new();
        let mut next = format!("{path}?all=true");
        for _ in 0..MAX_PAGES {
            let (items, token) = part(self.get(&next).await?);
            all.extend(items);
            if token.is_empty() {
                return Ok(all);
            }
            next = format!("{path}?nextPageToken={}", encode(&token));
        }
        Err(self.garbage("too many pages in the list".to_owned()))
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, Error> {
        self.json(Method::GET, path, None).await
    }

    /// Sends a request and parses its response.
    pub async fn json<T: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<T, Error> {
        let answer = self.send(method, path, body).await?;
        let body = self.accept(answer).await?;
        serde_json::from_slice(&body).map_err(|error| self.garbage(error.to_string()))
    }

    async fn send(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<Response<Incoming>, Error> {
        // The timeout includes the upload, so each MiB of a stack's files extends it.
        // A machine waits for a registry before it answers these.
        let asks_registry =
            ["logins", "lookups", "tags/"].iter().any(|it| path.starts_with(&format!("/v1/images/{it}")));
        let timeout = self.timeout * if asks_registry { 3 } else { 1 };
        let timeout = timeout * (1 + body.as_ref().map_or(0, |body| body.len() >> 20) as u32);
        let (first, mut index) = (self.current.get(), self.current.get());
        // A server's error, such as a missing quorum, explains more than an unreachable machine does.
        let mut best = None;
        let answer = loop {
            let result = client::send(
                &self.endpoints[index],
                method.clone(),
                path,
                body.clone(),
                &[OWN_CLIENT, ALLOW_STALE][..1 + usize::from(self.allows_stale.get())],
                timeout,
            )
            .await;
            // A change is repeated only if it was never sent.
            let may_repeat = match &result {
                Err(client::Error::Connect { .. }) => true,
                Err(_) => method == Method::GET,
                Ok(answer) => method == Method::GET && answer.status().is_server_error(),
            };
            let rank = |it: &Result<_, _>| match it {
                Ok(_) => 2,
                Err(client::Error::Connect { .. }) => 0,
                Err(_) => 1,
            };
            let (source, result) = match best.take() {
                Some((source, earlier)) if rank(&earlier) > rank(&result) => (source, earlier),
                _ => (index, result),
            };
            index = (index + 1) % self.endpoints.len();
            if !may_repeat || index == first {
                self.current.set(source);
                break result?;
            }
            best = Some((source, result));
        };
        self.is_open.set(self.is_open.get() || answer.headers().contains_key(OPEN));
        Ok(answer)
    }

    async fn accept(&self, answer: Response<Incoming>) -> Result<Bytes, Error> {
        let status = answer.status();
        let is_plain = answer.headers().get(CONTENT_TYPE).is_some_and(|kind| kind == "text/plain");
        let body = client::read(self.endpoint(), answer, self.timeout).await?;
        if status.is_success() {
            return Ok(body);
        }
        match serde_json::from_slice::<ErrorBody>(&body) {
            Ok(refusal) => Err(Error::Refused { status, message: refusal.error.message }),
            // The door of a closed cluster says what it wants before fleetd is asked.
            Err(_) if is_plain => {
                let said = String::from_utf8_lossy(&body);
                Err(Error::Refused { status, message: format!("{}: {}", self.endpoint(), said.trim()) })
            }
            Err(_) => Err(self.garbage(format!("status {status}"))),
        }
    }

    fn garbage(&self, text: String) -> Error {
        Error::Garbage { endpoint: self.endpoint().clone(), text }
    }
}

/// The socket of the fleetd on this machine, at its name of 2014 or at today's.
fn local() -> Endpoint {
    let old = Path::new("/var/run/fleet.sock");
    Endpoint::socket(if old.exists() { old } else { Path::new("/run/fleet.sock") })
}

fn cordon_path(machine: &str) -> String {
    format!("/fleet/v1/cordons/{}", encode(machine))
}

fn unit_path(name: &str) -> String {
    format!("/fleet/v1/units/{}", encode(name))
}
