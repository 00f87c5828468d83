//! Authorization, forwarding, the audit log and the dispatch of requests.

use std::path::Path;
use std::sync::Arc;

use http::{Request, Response};
use hyper::body::Incoming;
use proa_admin_model::{config::Apply, redact::redact, routes};
use proa_base::audit::Entry;
use proa_machine_api::route::{self, Access, Definition, TARGET_HEADER};
use proa_machine_api::{About, Code, Error, Result};
use proa_machine_client::wire::{self, Body, MODE_HEADER};
use proa_machine_host::{dispatch, peers::forward, serve, system::machine_id};
use proa_transport::delegation::{self, Principal};
use proa_transport::tls::Guest;

use crate::{
    alerts, checks, config, effective, encryption, exec, feed, identities, inventory, keys, metrics,
    recovery, retire, status, updates, view, worker,
};
use crate::{daemon::Daemon, limit::Limit};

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
    let user = Principal::of(&request).ok_or_else(|| Error::new(Code::Denied, "permission denied"))?;
    let found = route::find(routes::all(), method, path);
    if !found.map_or(Access::Viewer, |(it, _)| it.access).allows(user.role, method) {
        let operation = found.map_or(method, |(it, _)| it.operation);
        audit(&user, operation, path).refused("permission denied");
        return Err(Error::new(
            Code::Denied,
            match user.role {
                proa_key::Role::ProjectViewer if method != "GET" => {
                    "permission denied: the viewer role is read-only".to_owned()
                }
                role => format!("permission denied: the {role} role does not allow \"{operation}\""),
            },
        ));
    }
    let (definition, rest) =
        found.ok_or_else(|| Error::new(Code::UnknownRoute, format!("no such route: {method} {path}")))?;
    let mut object =
        proa_base::percent::decode(rest).map_err(|message| Error::new(Code::Invalid, message))?;
    if let Some(target) = request.headers().get(TARGET_HEADER).filter(|target| **target != machine_id()) {
        if request.headers().contains_key(delegation::HEADER) {
            return Err(Error::new(Code::Unreachable, "its address now belongs to another machine"));
        }
        let endpoint = daemon.inventory().iter().find(|it| *target == it.id).map(|it| it.endpoint());
        let endpoint = endpoint
            .ok_or_else(|| Error::new(Code::Unreachable, "the endpoint does not know this machine"))?;
        return forward(&daemon, &endpoint, &user, request.map(wire::relay)).await;
    }
    // An exec session writes its own entry, once it knows the program.
    if !definition.access.is_audited()
        || [routes::EXEC.0, routes::VOLUME_MESSAGE.0, routes::SHARE_ALERTS.0].contains(&definition)
    {
        return handle(&daemon, definition, &user, &mut object, request).await;
    }
    // A separate task, so that a client that disconnects does not interrupt a change.
    let change = tokio::spawn(async move {
        let result = handle(&daemon, definition, &user, &mut object, request).await;
        // Only the status: the message may quote the request.
        let outcome =
            result.as_ref().map_or_else(|error| format!("status {}", error.code.status()), |_| "ok".into());
        audit(&user, definition.operation, &object).ended(&outcome);
        result
    });
    change.await?
}

/// `object` is the rest of the path. Routes with a body replace it with their object for the audit log.
async fn handle(
    daemon: &Arc<Daemon>,
    route: Definition,
    user: &Principal,
    object: &mut String,
    request: Request<Incoming>,
) -> Result<Response<Body>> {
    let query = request.uri().query().map(str::to_owned);
    let scope = worker::Scope::of(route, &request);
    let identity = request.extensions().get::<Guest>().and_then(Guest::record);
    dispatch! { route, request,
        PING(()) => (),
        HELLO(()) => status::hello(daemon).await,
        STATUS(()) => Limit::or_nothing(daemon, user).await.status(status::status(daemon).await),
        CHECKS(()) => Limit::of(daemon, user).await?.checks(checks::run(daemon).await),
        TARGETS(()) => proa_admin_model::metrics::targets(&inventory::list(daemon).await),
        MACHINES(()) => inventory::list(daemon).await,
        CLUSTER(()) => {
            let view = view::read(daemon, query).await.about("the store is unavailable")?;
            Limit::of(daemon, user).await?.view(view)
        },
        AUDIT(()) => {
            let limit = Limit::of(daemon, user).await?;
            crate::audit::list(|all| limit.audit(&user.name, all)).await?
        },
        METRICS(()) => wire::content(proa_metrics::CONTENT_TYPE, metrics::of_machine(daemon, user).await?),
        DAEMON_METRICS(()) => wire::content(proa_metrics::CONTENT_TYPE, metrics::of_daemon(daemon, user, object).await?),
        PACKAGE(request) => updates::serve_local(daemon, request).await?,
        LOGS(query) => exec::run(query.command()),
        EXEC(request) => exec::interact(user.clone(), request)?,
        TASK(task) => {
            *object = serde_json::to_string(&task)?.replace(['"', '{', '}'], "");
            exec::run(task.command())
        },
        READ_FILE(()) => serve::file(Path::new(object)).await?,
        WRITE_FILE(request) => {
            let mode = request.headers().get(MODE_HEADER).and_then(|mode| mode.to_str().ok()?.parse().ok());
            wire::save(request.into_body(), Path::new(object), mode.unwrap_or(0o600)).await?
        },
        CONFIG(()) => effective::entries(daemon).await?,
        PLAN_CONFIG(change) => config::plan(daemon, &change).await?.plan,
        APPLY_CONFIG(apply) => {
            *object = changed_names(&apply);
            config::apply(daemon, apply).await?
        },
        CONFIRM_CONFIG(()) => config::confirm(daemon, object).await?,
        REVERT_CONFIG(()) => config::revert(daemon, object).await?,
        EXPORT_CONFIG(()) => config::export(daemon).await?,
        KEY(request) => {
            *object = format!("{:?}", request.step).to_lowercase();
            keys::change(daemon, request).await?
        },
        IDENTITIES(()) => identities::list(daemon).await?,
        ISSUE(order) => {
            let projects = order.projects.as_ref().map(|it| format!(" {it}")).unwrap_or_default();
            *object = format!("{} {}{projects}", order.name, order.role);
            identities::issue(daemon, order, Some(user.name.clone()).filter(|it| !it.is_empty())).await?
        },
        RENEW(public_key) => identities::renew(daemon, identity, public_key).await?,
        REVOKE(()) => identities::revoke(daemon, object).await?,
        KEEP(request) => identities::keep(daemon, request).await?,
        LOCKED(()) => encryption::relay(daemon, object, &Default::default()).await?,
        UNLOCK(request) => encryption::relay(daemon, object, &request).await?,
        RECOVERY_KEYS(()) => encryption::recovery_keys(daemon, object)?,
        STAGE_SNAPSHOT(request) => recovery::stage_snapshot(request.into_body()).await?,
        RECOVER(request) => {
            *object = format!("{:?}", request.goal.stage).to_lowercase();
            recovery::advance(daemon, request).await?
        },
        ALERTS(()) => alerts::state(),
        TEST_ALERT(()) => alerts::test(daemon).await?,
        SILENCE(silence) => {
            *object = format!("{} until {} UTC", silence.pattern, proa_base::utc::utc(silence.until_unix_s));
            alerts::share(alerts::state().ledger.with_silence(silence, proa_base::utc::now_unix_s())).await;
        },
        SHARE_ALERTS(ledger) => alerts::share(ledger).await,
        REMOVE_MEMBER(()) => retire::remove_member(daemon, object).await?,
        FORGET(()) => retire::forget(daemon, object).await?,
        REFUSE(()) => retire::refuse(daemon, object).await?,
        READMIT(()) => retire::readmit(daemon, object).await?,
        DATA_DISKS(()) => retire::data_disks().await?,
        WIPE(()) => retire::wipe(daemon, object).await?,
        VERIFY_RELEASE(envelope) => updates::verify(daemon, &envelope).await?,
        PROBE_FEED(url) => Box::pin(feed::probe(daemon, &url)).await?,
        FOLLOW_FEED(request) => {
            *object = request.url.as_ref().map_or("off".into(), |url| redact(&format!("{url} {}", request.fingerprint)));
            Box::pin(feed::follow(daemon, &request)).await?
        },
        SYNC_PACKAGES(()) => updates::sync_now(daemon).await?,
        FLEET(request) => forward(daemon, &daemon.fleet_socket(), user, request.map(wire::relay)).await.about("fleetd")?,
        UPDATES(request) => updates::serve_user(daemon, user, request).await?,
        IMAGES(()) => proa_image_agent::access::list(daemon, user.projects.as_ref()).await?,
        BACKUP_STATUS(()) => proa_backup_agent::records::overview(daemon).await.about("the store is unavailable")?.limited(user.projects.as_ref()),
        BACKUP_TARGET(request) => {
            *object = request.describe();
            let request = Request::post(route.path).body(wire::full(serde_json::to_vec(&request)?))?;
            worker::forward(daemon, user, scope, request).await?
        },
    }
    worker::forward(daemon, user, scope, request.map(wire::relay)).await
}

/// The settings and files of a change, without their values.
fn changed_names(Apply { change, .. }: &Apply) -> String {
    let names = change.set.iter().chain(&change.unset).chain(change.files.keys());
    let names = names.chain(change.user_data.iter().map(|file| &file.name));
    redact(&names.filter_map(|name| name.split('=').next()).collect::<Vec<_>>().join(" "))
}
