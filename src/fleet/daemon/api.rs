//! The HTTP API: what a request reads from the registry and writes to it.
//!
//! Every answer is read from the store anew, linearizably: whoever changed a
//! unit sees the change in the next answer, from any machine. Only the later pages of a list come from memory.

mod access;
mod batch;
mod deploy;
mod exec;
mod forward;
mod lists;
mod machine;
mod moves;
mod reads;
mod secrets;
mod services;

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, PoisonError},
    time::{Duration, Instant},
};

use http::{HeaderValue, Request, Response, StatusCode, header};
use hyper::body::Incoming;
use proa_base::ids::MachineId;
use proa_etcd_client::Error as StoreError;
use proa_fleet_client::{EXIT_STATUS, OPEN, OWN_CLIENT};
use proa_fleet_model::api::{self, ApiError, Existing, Put, from_json, judge_put, judge_restart};
use proa_fleet_model::journal::ALLOW_STALE;
use proa_fleet_model::registry::{CordonRecord, DesiredState, Key, MetadataRecord};
use proa_fleet_model::service::commands::check_unmanaged;
use proa_fleet_model::service::records::Phase;
use proa_fleet_model::txn::{self, destroy_unit, set_metadata};
use proa_fleet_model::unit_name::UnitName;
use proa_fleet_model::{cordon, lookup};
use proa_fleet_registry::store::{Place, Store};
use proa_fleet_registry::{cache::Cache, config::Config, mirror::Mirror};
use proa_transport::http::{Body, empty, full, json, read_body};

use crate::journal::{self, Scope};
use crate::journal_slots::{self, Pool, Slot, Slots};
use crate::route::{Route, Which, route};
use crate::{discovery, patch::Patch, people::User};

/// Tells a machine that another one has passed a request on to it: not to pass it on again.
const FORWARDED: &str = "proa-forwarded";
/// For another machine to begin its answer.
const FORWARD_TIMEOUT: Duration = Duration::from_secs(20);
/// A change that meets another one is judged anew this often.
const MAX_ATTEMPTS: usize = 8;
/// How long a unit that was asked to stop is still called `launched`, to the original's clients.
///
/// To restart a unit, fleetctl 1.0 asks for `loaded`, waits until it reads `launched` there, and then asks
/// for that. The original's machines looked every 5 s, so it read the state from before. Whoever is too
/// late for that waits for ever, and the unit stays stopped.
const STILL_LAUNCHED: Duration = Duration::from_secs(3);
/// What answers requests.
pub struct Api {
    store: Store,
    config: Arc<Config>,
    children: Slots,
    mirror: Cache<Mirror>,
    lists: lists::Lists,
    /// When the original's clients asked units that were launched to stop.
    lowered: Mutex<BTreeMap<String, Instant>>,
    /// The same API on [`Store::stale`], for the reads that help in an outage.
    stale: Option<Box<Api>>,
}

impl Api {
    /// The API of one machine.
    pub fn new(store: Store, stale: Store, config: Arc<Config>) -> Self {
        let children = Slots::default();
        let new = |store, stale| {
            let (mirror, lists, lowered) = Default::default();
            Self {
                store,
                config: Arc::clone(&config),
                children: children.clone(),
                mirror,
                lists,
                lowered,
                stale,
            }
        };
        new(store, Some(Box::new(new(stale, None))))
    }

    /// Answers one request.
    pub async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Response<Body> {
        let mut response = match self.dispatch(request).await {
            Ok(response) => response,
            Err(error) => {
                let status = StatusCode::from_u16(error.code).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
                json(status, &error.body())
            }
        };
        proa_metrics::add("fleet_api_requests_total", "API requests.", 1);
        proa_metrics::add(
            "fleet_api_errors_total",
            "API responses with a 5xx status.",
            response.status().is_server_error().into(),
        );
        let server = concat!("fleetd/", env!("CARGO_PKG_VERSION"));
        response.headers_mut().insert(header::SERVER, HeaderValue::from_static(server));
        response
    }

    async fn dispatch(&self, request: Request<Incoming>) -> Result<Response<Body>, ApiError> {
        let route = route(request.method(), request.uri().path(), request.uri().query())?;
        let api = self
            .stale
            .as_deref()
            .filter(|_| route.may_be_stale(request.headers().contains_key(ALLOW_STALE.0)));
        api.unwrap_or(self).handle(route, request).await
    }

    async fn handle(&self, route: Route, request: Request<Incoming>) -> Result<Response<Body>, ApiError> {
        let uri = request.uri();
        let is_own =
            request.headers().get(OWN_CLIENT.0).is_some_and(|name| name.as_bytes().starts_with(b"proa-"));
        let is_forwarded = request.headers().contains_key(FORWARDED);
        let user = User::of(&request);
        user.admit(request.method(), uri.path())?;
        let filter = self.authorize(&user, &route).await;
        let filter = filter.inspect_err(|it| {
            if it.code == 403 {
                user.was_refused(request.method(), uri.path());
            }
        })?;
        match route {
            Route::Units(token) => self.units(token, is_own, &filter).await,
            Route::AllUnits => self.all_units(&filter).await,
            Route::AllStates => self.all_states(&filter).await,
            Route::AllMachines => self.all_machines().await,
            Route::Lookup(names, files) => {
                let mut all = lookup::reports(&self.read_units(&names).await?, &names, files);
                let hidden = all.iter_mut().zip(&names).filter(|it| !filter.shows_unit(it.1.as_str()));
                hidden.for_each(|it| *it.0 = lookup::UnitReport::default());
                Ok(json(StatusCode::OK, &all))
            }
            Route::PatchUnits => self.patch_units(&user, request).await,
            Route::Unit(name) | Route::State(name) if !filter.shows_unit(&name) => {
                Err(ApiError::no_such_unit())
            }
            Route::Unit(name) => self.unit(&name, is_own).await,
            Route::RestartUnit(name) => {
                user.change("restart unit", name.as_str(), self.restart_unit(&name)).await
            }
            Route::Exec(name) => user.change("exec", name.as_str(), self.exec(&name, request)).await,
            Route::Service(route) => self.services((&user, &filter), route, request).await,
            Route::MachineJournal(machine, ..)
            | Route::MachineLog(machine, _)
            | Route::MachineUsage(machine)
                if machine != self.config.machine_id =>
            {
                self.forward_to_machine(machine, request.map(drop)).await
            }
            Route::MachineJournal(_, services, wanted) => self.journal_of(&services, wanted, &request).await,
            Route::MachineLog(_, query) => self.log_of(query, &request).await,
            Route::Absent => self.absent(&filter).await,
            Route::MachineUsage(_) => {
                let mut all = proa_fleet_registry::usage::read(&self.config.units_directory);
                all.retain(|it| filter.shows_unit(&it.unit));
                Ok(json(StatusCode::OK, &all))
            }
            Route::Images => machine::relay_to_proad(request).await,
            Route::Discovery => Ok(json(StatusCode::OK, &discovery::document())),
            Route::PutUnit(name) => self.put_unit(&user, &name, request, is_own).await,
            Route::DeleteUnit(name) => user.change("destroy unit", &name, self.delete_unit(&name)).await,
            Route::States(query) => self.states(query, &filter).await,
            Route::State(name) => self.state(&name).await,
            Route::Machines(token) => self.machines(token).await,
            Route::PatchMachines => self.patch_machines(&user, request).await,
            Route::Moves => self.plan_rebalance().await,
            Route::Move(name) => self.plan_move(name).await,
            Route::Cordons => Ok(json(StatusCode::OK, &cordon::cordons(&self.read_cordons().await?))),
            Route::Cordon(which) => {
                let gone = || ApiError::new(404, "machine is not cordoned");
                let machine = self.machine(which);
                // Each machine asks for its own now and then, and mostly there is none.
                if self.store.get(&Key::Cordon(machine)).await.map_err(no_store)?.is_none() {
                    return Err(gone());
                }
                // A drain is polled, and its report covers the siblings of all units on the machine.
                let cordon = self.mirror.read(&self.store, move |it| cordon::cordon(&it.cluster, machine));
                let cordon = cordon.await.map_err(no_store)?.ok_or_else(gone)?;
                Ok(json(StatusCode::OK, &cordon))
            }
            Route::PutCordon(which) => {
                user.change("cordon", &self.machine(which).to_string(), self.put_cordon(which, request)).await
            }
            Route::DeleteCordon(which) => {
                let machine = self.machine(which);
                let uncordon = async { self.store.commit(&txn::uncordon(machine)).await.map_err(no_store) };
                user.change("uncordon", &machine.to_string(), uncordon).await?;
                Ok(empty(StatusCode::NO_CONTENT))
            }
            Route::Journal(name, wanted) if self.has_journal(&name).await? => {
                let place = self.child(&request, if wanted.follow { Pool::Follow } else { Pool::Once })?;
                let wanted =
                    journal::Request { is_for_viewer: journal_slots::viewer(&request).is_some(), ..wanted };
                let body = journal::journal(&name, self.scope(), wanted, place).map_err(broken)?;
                Ok(text(body))
            }
            Route::Status(name) if self.is_here(&name) => {
                let _place = self.child(&request, Pool::Once)?;
                let (code, output) = journal::status(&name, self.scope()).await.map_err(broken)?;
                let is_viewer = journal_slots::viewer(&request).is_some();
                let mut response =
                    text(full(if is_viewer { journal::without_processes(&output) } else { output }));
                response.headers_mut().insert(EXIT_STATUS, HeaderValue::from(code));
                Ok(response)
            }
            Route::Journal(name, _) | Route::Status(name) => {
                let path = uri.path_and_query().map_or("/", |path| path.as_str()).to_owned();
                self.forward(&name, &path, is_forwarded, journal_slots::viewer(&request)).await
            }
        }
    }

    fn tell_as_the_original(&self, unit: &mut api::Unit) {
        let mut lowered = self.lowered.lock().unwrap_or_else(PoisonError::into_inner);
        lowered.retain(|_, since| since.elapsed() < STILL_LAUNCHED);
        if lowered.contains_key(&unit.name) && !unit.current_state.is_empty() {
            unit.current_state = DesiredState::Launched.to_string();
        }
    }

    /// Remembers which unit one of the original's clients takes from `launched` to `loaded`.
    fn note_lowering(&self, name: &str, was: Option<DesiredState>, wanted: &str) {
        let mut lowered = self.lowered.lock().unwrap_or_else(PoisonError::into_inner);
        if was == Some(DesiredState::Launched) && wanted == DesiredState::Loaded.as_str() {
            lowered.insert(name.to_owned(), Instant::now());
        } else {
            lowered.remove(name);
        }
    }

    async fn restart_unit(&self, name: &UnitName) -> Result<Response<Body>, ApiError> {
        for _ in 0..MAX_ATTEMPTS {
            let txn = judge_restart(name, self.existing(name).await?.unit)?;
            check_unmanaged(
                self.read_for_change(std::slice::from_ref(name)).await?.cluster.catalog(),
                name,
                &[Phase::Starting, Phase::Running],
            )?;
            if self.store.commit(&txn).await.map_err(no_store)?.is_some() {
                return Ok(empty(StatusCode::NO_CONTENT));
            }
        }
        Err(contended(name.as_str()))
    }

    async fn unit(&self, name: &str, is_own: bool) -> Result<Response<Body>, ApiError> {
        let name = name.parse::<UnitName>().map_err(|_| ApiError::no_such_unit())?;
        let mut unit = api::unit(&self.read_units(std::slice::from_ref(&name)).await?, &name)
            .ok_or_else(ApiError::no_such_unit)?;
        if !is_own {
            self.tell_as_the_original(&mut unit);
        }
        Ok(json(StatusCode::OK, &unit))
    }

    async fn put_unit(
        &self,
        user: &User,
        name: &str,
        request: Request<Incoming>,
        is_own: bool,
    ) -> Result<Response<Body>, ApiError> {
        is_json(&request)?;
        let body =
            read_body(request.into_body()).await.map_err(|error| ApiError::new(400, error.to_string()))?;
        let body: api::Unit = from_json(&body)
            .map_err(|error| ApiError::new(400, format!("unable to decode body: {error}")))?;
        let operation = format!("set unit {}", body.desired_state);
        user.change(&operation, name, self.set_unit(name, &body, is_own)).await
    }

    async fn set_unit(&self, name: &str, body: &api::Unit, is_own: bool) -> Result<Response<Body>, ApiError> {
        for _ in 0..MAX_ATTEMPTS {
            let existing = match name.parse::<UnitName>() {
                Ok(name) => self.read_for_change(std::slice::from_ref(&name)).await?.unmanaged(&name)?,
                // The judge says what is wrong with the name.
                Err(_) => Existing::default(),
            };
            let (txn, status) = match judge_put(name, body, existing)? {
                Put::Created(txn) => (txn, StatusCode::CREATED),
                Put::Changed(txn) => (txn, StatusCode::NO_CONTENT),
                Put::Unchanged => return Ok(empty(StatusCode::NO_CONTENT)),
            };
            if self.store.commit(&txn).await.map_err(no_store)?.is_some() {
                if !is_own {
                    let was = existing.unit.map(|known| known.record.desired);
                    self.note_lowering(name, was, &body.desired_state);
                }
                return Ok(empty(status));
            }
        }
        Err(contended(name))
    }

    async fn delete_unit(&self, name: &str) -> Result<Response<Body>, ApiError> {
        let name = name.parse::<UnitName>().map_err(|_| ApiError::no_such_unit())?;
        for _ in 0..MAX_ATTEMPTS {
            let known = self.existing(&name).await?.unit.ok_or_else(ApiError::no_such_unit)?;
            if self.store.commit(&destroy_unit(&name, known)).await.map_err(no_store)?.is_some() {
                return Ok(empty(StatusCode::NO_CONTENT));
            }
        }
        Err(contended(name.as_str()))
    }

    /// What a change of this unit is judged by.
    async fn existing(&self, name: &UnitName) -> Result<Existing, ApiError> {
        self.read_for_change(std::slice::from_ref(name)).await?.existing(name)
    }

    async fn patch_machines(
        &self,
        user: &User,
        request: Request<Incoming>,
    ) -> Result<Response<Body>, ApiError> {
        is_json(&request)?;
        let body =
            read_body(request.into_body()).await.map_err(|error| ApiError::new(400, error.to_string()))?;
        let patches: Vec<Patch> = from_json(&body)
            .map_err(|error| ApiError::new(400, format!("unable to decode body: {error}")))?;
        let patches = patches.iter().map(Patch::change).collect::<Result<Vec<_>, _>>()?;
        for (machine, key, value) in patches {
            let operation = if value.is_some() { "set metadata" } else { "remove metadata" };
            user.change(operation, &format!("{machine} {key}"), self.set_metadata(machine, &key, &value))
                .await?;
        }
        Ok(empty(StatusCode::NO_CONTENT))
    }

    fn machine(&self, which: Which) -> MachineId {
        match which {
            Which::This => self.config.machine_id,
            Which::Id(id) => id,
        }
    }

    async fn put_cordon(&self, which: Which, request: Request<Incoming>) -> Result<Response<Body>, ApiError> {
        is_json(&request)?;
        let bad = |text: String| ApiError::new(400, text);
        let body = read_body(request.into_body()).await.map_err(|error| bad(error.to_string()))?;
        let record: CordonRecord =
            serde_json::from_slice(&body).map_err(|error| bad(format!("unable to decode body: {error}")))?;
        cordon::check(&record).map_err(bad)?;
        self.store.commit(&txn::cordon(self.machine(which), &record)).await.map_err(no_store)?;
        Ok(empty(StatusCode::NO_CONTENT))
    }

    async fn set_metadata(
        &self,
        machine: MachineId,
        key: &str,
        value: &Option<String>,
    ) -> Result<(), ApiError> {
        for _ in 0..MAX_ATTEMPTS {
            let cluster = self.read(&[Place::Key(Key::Metadata(machine))]).await?.cluster;
            let (mut record, read_at) = match cluster.set_metadata(machine) {
                Some((record, revision)) => (record.clone(), Some(revision)),
                None => (MetadataRecord::new(), None),
            };
            record.insert(key.to_owned(), value.clone());
            let txn = set_metadata(machine, read_at, &record);
            if self.store.commit(&txn).await.map_err(no_store)?.is_some() {
                return Ok(());
            }
        }
        Err(contended(&machine.to_string()))
    }

    /// The file says so, with the store out of reach as well.
    fn is_here(&self, name: &UnitName) -> bool {
        self.config.units_directory.join(name.as_str()).is_file()
    }

    fn scope(&self) -> Scope {
        if self.config.systemd_user { Scope::User } else { Scope::System }
    }

    fn child(&self, request: &Request<Incoming>, pool: Pool) -> Result<Slot, ApiError> {
        let pool = journal_slots::viewer(request).map_or(pool, Pool::Viewer);
        self.children.take(pool).map_err(|busy| ApiError::new(503, busy.to_string()))
    }
}

fn is_json(request: &Request<Incoming>) -> Result<(), ApiError> {
    let kind = request.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    let is_json = kind.is_some_and(|kind| kind.split(';').next().unwrap_or("").trim() == "application/json");
    is_json
        .then_some(())
        .ok_or_else(|| ApiError::new(415, "application/json is the only Content-Type supported"))
}

fn no_store(error: StoreError) -> ApiError {
    match error {
        StoreError::Unavailable { .. } => ApiError::new(503, error.to_string()),
        other => ApiError::new(500, format!("the store rejected the request: {other}")),
    }
}

fn broken(error: std::io::Error) -> ApiError {
    ApiError::new(500, error.to_string())
}

fn contended(name: &str) -> ApiError {
    ApiError::new(503, format!("{name} is being modified concurrently; try again"))
}

fn text(body: Body) -> Response<Body> {
    let mut response = Response::new(body);
    response
        .headers_mut()
        .insert(header::CONTENT_TYPE, HeaderValue::from_static("text/plain; charset=utf-8"));
    response
}
