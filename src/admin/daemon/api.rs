//! Authorization, forwarding, the audit log and the dispatch of requests.

use std::path::Path;
use std::sync::Arc;

use http::{Request, Response};
use hyper::body::Incoming;
use proa_admin_client::wire::{self, Body, MODE_HEADER, json};
use proa_admin_client::{About, Error, Result, UNREACHABLE};
use proa_admin_model::config::{Apply, MAX_FILES_BYTES};
use proa_admin_model::route::{self, Access, Route, TARGET_HEADER};
use proa_admin_model::{self as model, task::Task};
use proa_base::audit::Entry;
use proa_fleet_daemon::delegation::{self, Principal};
use proa_volume_executor::{markers, transfer, trash};
use serde::de::DeserializeOwned;

use crate::daemon::Daemon;
use crate::system::{lock, machine_id};
use crate::{
    alerts, backups, checks, config, encryption, exec, images, inventory, keys, metrics, recovery, restic,
    retire, status, updates, view, volumes,
};

pub async fn respond(daemon: Arc<Daemon>, request: Request<Incoming>) -> Response<Body> {
    let result = authorize(daemon, request).await;
    proa_metrics::add("proad_requests_total", "Requests to the machine API.", 1);
    proa_metrics::add("proad_errors_total", "Requests that were refused or failed.", result.is_err().into());
    result.unwrap_or_else(wire::refusal)
}

pub fn audit<'a>(user: &'a Principal, operation: &'a str, object: &'a str) -> Entry<'a> {
    Entry { user: &user.name, role: user.role.as_str(), operation, object: object.as_bytes() }
}

async fn authorize(daemon: Arc<Daemon>, request: Request<Incoming>) -> Result<Response<Body>> {
    let (method, path) = (request.method().as_str(), request.uri().path());
    let user = Principal::of(&request).ok_or_else(|| Error::new(403, "permission denied"))?;
    let found = route::find(method, path);
    if !found.map_or(Access::Viewer, |(it, _)| it.access).allows(user.role, method) {
        let operation = found.map_or(method, |(it, _)| it.operation);
        audit(&user, operation, path).refused("permission denied");
        return Err(Error::new(
            403,
            format!("permission denied: the {} role does not allow \"{operation}\"", user.role),
        ));
    }
    let (definition, rest) =
        found.ok_or_else(|| Error::new(404, format!("no such route: {method} {path}")))?;
    let mut object = proa_fleet_daemon::decode(rest).map_err(|error| Error::new(400, error.message))?;
    if let Some(target) = request.headers().get(TARGET_HEADER).filter(|target| **target != machine_id()) {
        if request.headers().contains_key(delegation::HEADER) {
            return Err(Error::new(UNREACHABLE, "its address now belongs to another machine"));
        }
        let endpoint = lock(&daemon.inventory).iter().find(|it| *target == it.id).map(|it| it.endpoint());
        let endpoint =
            endpoint.ok_or_else(|| Error::new(UNREACHABLE, "the endpoint does not know this machine"))?;
        return forward(&daemon, &endpoint, &user, request).await;
    }
    // An exec session writes its own entry, once it knows the program.
    if definition.access != Access::Operator
        || matches!(definition.route, Route::Exec | Route::VolumeMessage | Route::ShareAlerts)
    {
        return dispatch(&daemon, definition.route, &user, &mut object, request).await;
    }
    // A separate task, so that a client that disconnects does not interrupt a change.
    let change = tokio::spawn(async move {
        let result = dispatch(&daemon, definition.route, &user, &mut object, request).await;
        // Only the status: the message may quote the request.
        let outcome =
            result.as_ref().map_or_else(|error| format!("status {}", error.status), |_| "ok".into());
        audit(&user, definition.operation, &object).ended(&outcome);
        result
    });
    change.await?
}

pub async fn forward(
    daemon: &Daemon,
    address: &str,
    user: &Principal,
    mut request: Request<Incoming>,
) -> Result<Response<Body>> {
    request.headers_mut().insert(delegation::HEADER, user.header());
    Ok(wire::send(address, daemon.tls.as_ref(), request.map(wire::relay)).await?.map(wire::relay))
}

/// `object` is the rest of the path. Routes with a body replace it with their object for the audit log.
async fn dispatch(
    daemon: &Arc<Daemon>,
    route: Route,
    user: &Principal,
    object: &mut String,
    request: Request<Incoming>,
) -> Result<Response<Body>> {
    let rest = object.clone();
    Ok(match route {
        Route::Ping => json(&()),
        Route::Hello => json(&status::hello(daemon).await),
        Route::Status => json(&status::status(daemon).await),
        Route::Checks => json(&checks::run(daemon).await),
        Route::Machines => json(&inventory::list(daemon).await),
        Route::Cluster => json(
            &view::read(daemon, request.uri().query().map(str::to_owned))
                .await
                .about("the store is unavailable")?,
        ),
        Route::Audit => json(&crate::audit::list().await?),
        Route::Metrics => wire::content(proa_metrics::CONTENT_TYPE, metrics::of_machine(daemon).await),
        Route::DaemonMetrics => {
            wire::content(proa_metrics::CONTENT_TYPE, metrics::of_daemon(daemon, object).await?)
        }
        Route::Package => updates::serve_local(daemon, request).await?,
        Route::Logs => exec::run(parse::<model::logs::Query>(request).await?.command()),
        Route::Exec => exec::interact(user.clone(), request)?,
        Route::Task => {
            let task: Task = parse(request).await?;
            *object = serde_json::to_string(&task)?.replace(['"', '{', '}'], "");
            exec::run(task.command())
        }
        Route::ReadFile => file(Path::new(object)).await?,
        Route::WriteFile => {
            let mode = request.headers().get(MODE_HEADER).and_then(|mode| mode.to_str().ok()?.parse().ok());
            json(&wire::save(request.into_body(), Path::new(object), mode.unwrap_or(0o600)).await?)
        }
        Route::Config => json(&crate::effective::entries(daemon).await?),
        Route::PlanConfig => json(&config::plan(daemon, &parse(request).await?).await?.plan),
        Route::ApplyConfig => {
            let apply: Apply = parse(request).await?;
            let names = apply.change.set.iter().chain(&apply.change.unset).chain(apply.change.files.keys());
            let names = names.chain(apply.change.user_data.iter().map(|file| &file.name));
            *object = model::redact::redact(
                &names.filter_map(|it| it.split('=').next()).collect::<Vec<_>>().join(" "),
            );
            json(&config::apply(daemon, apply).await?)
        }
        Route::ConfirmConfig => json(&config::confirm(daemon, object).await?),
        Route::RevertConfig => json(&config::revert(daemon, object).await?),
        Route::Key => {
            let request: model::keys::Request = parse(request).await?;
            *object = format!("{:?}", request.step).to_lowercase();
            json(&keys::change(daemon, request).await?)
        }
        Route::Locked => json(&encryption::relay(daemon, object, &Default::default()).await?),
        Route::Unlock => json(&encryption::relay(daemon, object, &parse(request).await?).await?),
        Route::RecoveryKeys => json(&encryption::recovery_keys(daemon, object)?),
        Route::CreateBackup => json(&backups::create(daemon, model::backup::Trigger::Request).await?),
        Route::ReadBackup => file(&backups::find(daemon, object)?).await?,
        Route::BackupStatus => {
            json(&restic::records::overview(daemon).await.about("the store is unavailable")?)
        }
        Route::BackupTarget => {
            let request: model::restic::api::Request = parse(request).await?;
            *object = request.describe();
            restic::requests::respond(Arc::clone(daemon), request).await?
        }
        Route::ExportConfig => json(&config::export(daemon).await?),
        Route::StageSnapshot => json(&recovery::stage_snapshot(request.into_body()).await?),
        Route::Recover => {
            let request: model::recovery::Request = parse(request).await?;
            *object = format!("{:?}", request.goal.stage).to_lowercase();
            json(&recovery::advance(daemon, request).await?)
        }
        Route::ExportVolume => Response::new(volumes::export(rest).await?),
        Route::ImportVolume => json(&volumes::import_archive(object, request.into_body()).await?),
        Route::ArchiveVolume => json(&volumes::execute(move || trash::supersede(&rest)).await?),
        Route::ReadMarkers => json(&volumes::execute(move || markers::below(&rest)).await?),
        Route::WriteMarkers => {
            let all = parse(request).await?;
            json(&volumes::execute(|| markers::import(all)).await?)
        }
        Route::Disk => json(&volumes::agent::scan().await?),
        Route::OfferVolume => {
            let since = parse(request).await?;
            json(&volumes::execute(move || transfer::offer(&rest, since)).await?)
        }
        Route::VolumeMessage => {
            json(&volumes::receive_message(object.parse()?, parse(request).await?).await?)
        }
        Route::UploadVolume => json(&volumes::upload(object, request.into_body()).await?),
        Route::Trash => {
            json(&Vec::from_iter(volumes::execute(trash::list).await?.into_iter().map(|it| it.public())))
        }
        Route::PurgeTrash => json(&volumes::execute(move || trash::purge(&rest)).await?),
        Route::Images => json(&images::list(daemon).await?),
        Route::ReuseBuild => json(&images::reuse(daemon, &rest.parse()?).await?),
        Route::Build | Route::LoadImage => images::job::start(daemon, user, &rest, request).await?,
        Route::RemoveImage => json(&images::remove_name(daemon, &rest).await?),
        Route::Builder => json(&images::job::check_space()?),
        Route::FetchImage => json(&images::transfer::fetch_to_run(daemon, &rest.parse()?).await?),
        Route::KeepImage => json(&images::keep(daemon, &rest.parse()?).await?),
        Route::ExportImage => json(&images::transfer::export(rest.parse()?).await?),
        Route::ReadBlob => images::transfer::serve(rest.parse()?).await?,
        Route::WriteBlob => json(&images::transfer::receive(request.into_body(), &rest.parse()?).await?),
        Route::Alerts => json(&alerts::state()),
        Route::TestAlert => json(&alerts::test(daemon).await?),
        Route::ShareAlerts => json(&alerts::share(parse(request).await?).await),
        Route::RemoveMember => json(&retire::remove_member(daemon, object).await?),
        Route::Forget => json(&retire::forget(daemon, object).await?),
        Route::Wipe => json(&retire::wipe(daemon, object).await?),
        Route::VerifyRelease => json(
            &updates::verify(daemon, &parse::<String>(request).await?)
                .about("the machines would refuse this release")?,
        ),
        Route::SyncPackages => json(&updates::sync_now(daemon).await?),
        Route::Fleet => forward(daemon, &daemon.fleet_socket(), user, request).await.about("fleetd")?,
        Route::Updates => updates::serve_user(daemon, user, request).await?,
    })
}

async fn parse<T: DeserializeOwned>(request: Request<Incoming>) -> Result<T> {
    // Files are in base64.
    let body = proa_fleet_daemon::http::read_body_up_to(request.into_body(), 2 * MAX_FILES_BYTES).await;
    let body = body.map_err(|error| Error::new(400, error.to_string()))?;
    serde_json::from_slice(&body).map_err(|error| Error::new(400, format!("invalid request body: {error}")))
}

async fn file(path: &Path) -> Result<Response<Body>> {
    let (body, mode) = wire::open(path).await?;
    Ok(Response::builder().header(MODE_HEADER, mode).body(body)?)
}
