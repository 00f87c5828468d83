//! The dispatch of the requests that proad forwards.

use std::sync::Arc;

use http::{Request, Response};
use hyper::body::Incoming;
use proa_backup_agent::{requests, snapshots};
use proa_backup_model::routes;
use proa_image_agent::{self as images, access, job, transfer as blobs};
use proa_machine_api::{Code, Error, Result, route, status::Trigger};
use proa_machine_client::wire::{self, Body};
use proa_machine_host::{Host, dispatch, serve};
use proa_transport::delegation::Principal;
use proa_volume_executor::{markers, transfer, trash};
use proa_volume_operations_agent::{self as volumes, execute};

use crate::limit::Limit;

pub async fn respond(host: Arc<Host>, request: Request<Incoming>) -> Response<Body> {
    // A separate task, so that a restart of proad does not interrupt a change halfway.
    let result = tokio::spawn(async move { handle(&host, request).await }).await;
    result.map_err(Error::from).flatten().unwrap_or_else(wire::refusal)
}

async fn handle(host: &Arc<Host>, request: Request<Incoming>) -> Result<Response<Body>> {
    let tables =
        [proa_volume_operations_model::routes::TABLE, proa_image_model::routes::TABLE, routes::TABLE];
    let (method, path) = (request.method().as_str(), request.uri().path());
    let unknown = Error::new(Code::UnknownRoute, format!("no such route: {method} {path}"));
    let (route, rest) =
        route::find(tables.into_iter().flatten().copied(), method, path).ok_or(unknown.clone())?;
    let object = proa_base::percent::decode(rest)?;
    let user = Principal::of(&request).ok_or_else(|| Error::new(Code::Denied, "permission denied"))?;
    let (query, limit) = (request.uri().query().map(str::to_owned), Limit::of(host, &user, route).await?);
    dispatch! { route, request,
        EXPORT_VOLUME(()) => Response::new(volumes::export(limit.volume(object)?).await?),
        IMPORT_VOLUME(request) => volumes::import_archive(&object, request.into_body()).await?,
        READ_MARKERS(()) => {
            let source = limit.shown_volume(object)?;
            execute(move || markers::below(&source)).await?
        },
        WRITE_MARKERS(all) => execute(|| markers::import(all)).await?,
        DISK(()) => limit.disk(volumes::agent::scan().await?),
        OFFER_VOLUME(since) => execute(move || transfer::offer(&object, since)).await?,
        VOLUME_MESSAGE(message) => volumes::receive_message(limit.operation(&object)?, limit.message(message)).await?,
        UPLOAD_VOLUME(request) => {
            limit.operation(&object)?;
            volumes::upload(&object, request.into_body()).await?
        },
        TRASH(()) => limit.trash(execute(trash::list).await?).into_iter().map(|entry| entry.public()).collect(),
        PURGE_TRASH(()) => {
            limit.trash_entry(&object, execute(trash::list).await?)?;
            execute(move || trash::purge(&object)).await?
        },

        REUSE_BUILD(()) => images::reuse(host, &access::source_of(&user, query.as_deref(), object.parse()?)?).await?,
        BUILD(request) => job::start(host, &user, &object, request).await?,
        LOAD_IMAGE(request) => job::start(host, &user, &object, request).await?,
        REMOVE_IMAGE(()) => images::remove_name(host, &object).await?,
        NOTE_BUILD(note) => {
            access::check_note(host, &user, &object.parse()?, &note.0).await?;
            images::note_build(host, &object.parse()?, note).await?
        },
        CHECK_LOGIN(login) => images::registry::accepts(login).await?,
        RESOLVE_TAG(tag) => {
            access::check_project(&user, &tag.project)?;
            images::registry::resolve(tag).await?
        },
        COMPARE_TAG(()) => {
            access::check_service(host, &user, &object.parse()?).await?;
            images::registry::compare(host, &object.parse()?).await?
        },
        BUILDER(()) => job::check_space()?,
        FETCH_IMAGE(()) => blobs::fetch_to_run(host, &object.parse()?).await?,
        KEEP_IMAGE(()) => images::keep(host, &object.parse()?).await?,
        EXPORT_IMAGE(()) => blobs::export(object.parse()?).await?,
        READ_BLOB(()) => blobs::serve(object.parse()?).await?,
        WRITE_BLOB(request) => blobs::receive(request.into_body(), &object.parse()?).await?,

        CREATE_BACKUP(()) => snapshots::create(host, Trigger::Request).await?,
        READ_BACKUP(()) => serve::file(&snapshots::find(host, &object)?).await?,
        BACKUP_TARGET(request) => requests::respond(Arc::clone(host), request, user.projects.clone()).await?,
    }
    Err(unknown)
}
