//! The requests of `proactl backup`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, TryFutureExt, stream};
use http::Response;
use proa_admin_client::wire::{self, Body};
use proa_admin_client::{About, Error, Result};
use proa_admin_model::restic::api::{self, Origin, Request};
use proa_admin_model::restic::{CLUSTER, STORE_FILE, plan};
use proa_volume_executor::job;
use serde_json::{Value, to_value};

use super::maintenance::Depth;
use super::repository::Session;
use super::{Cause, Job, scheduler, setup, volumes};
use crate::daemon::Daemon;

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The work continues if the client disconnects.
pub async fn respond(daemon: Arc<Daemon>, request: Request) -> Result<Response<Body>> {
    if let Request::Download(origin) = request {
        return download(origin).map(Response::new);
    }
    let task = tokio::spawn(async move { Box::pin(run(&daemon, request)).await });
    let chunks = stream::unfold(Some(task), |task| async {
        let mut task = task?;
        let Ok(result) = tokio::time::timeout(KEEPALIVE_INTERVAL, &mut task).await else {
            return Some((Ok(b" ".to_vec()), Some(task)));
        };
        let response: api::Response<Value> =
            result.map_err(Error::from).flatten().map_err(|error| (error.status, error.message));
        Some((serde_json::to_vec(&response).map_err(io::Error::other), None))
    });
    Ok(Response::new(wire::streamed(chunks)))
}

async fn run(daemon: &Daemon, request: Request) -> Result<Value> {
    Ok(match request {
        Request::Set(setup) => to_value(setup::set(daemon, setup).await?),
        Request::Remove => to_value(setup::remove(daemon).await?),
        Request::Open(other) => to_value(setup::open(daemon, other).await?),
        Request::Report => to_value(crate::volumes::agent::publish().await?),
        Request::Run(names) => to_value(back_up(daemon, &names).await?),
        Request::Check(name) => to_value(Job::begin(daemon).await?.check(&name, Depth::All).await?),
        Request::Prune(name) => to_value(Job::begin(daemon).await?.prune(&name, Cause::Request).await?),
        Request::Delete(name) => to_value(Job::begin(daemon).await?.delete(&name).await?),
        Request::List(access, name) => {
            to_value(Session::reading(access)?.repository(&name).snapshots().await?)
        }
        Request::Read(Origin { access, repository, snapshot, .. }, file) => Ok(Session::reading(access)?
            .repository(&repository)
            .read_json(&["dump", &snapshot.id, &file])
            .await?),
        Request::Images(origin) => to_value(super::cluster::restore_images(origin).await?),
        Request::Stage(origin, id, index) => to_value(volumes::stage(origin, id, index).await?),
        Request::Import(origin, source) => {
            to_value(crate::volumes::import(&source, volumes::stage(origin, job::LOCAL, 0)).await?)
        }
        Request::Download(_) => unreachable!("it has its own response"),
    }?)
}

/// Returns the error of each repository that has failed.
async fn back_up(daemon: &Daemon, names: &[String]) -> Result<Vec<(String, String)>> {
    let (mut pending, mut failures) = (names.to_vec(), Vec::new());
    while let Some(first) = pending.first().cloned() {
        let job = Job::begin(daemon).await?;
        let groups = plan::groups(&daemon.fleet()?.registry.read_cluster().await?.0);
        let group =
            scheduler::own_groups(&groups).find(|group| group.items.iter().any(|it| it.repository == first));
        let result = match group {
            _ if first == CLUSTER => job.back_up_cluster(Cause::Request).await,
            None => Err("it has moved or was removed".into()),
            Some(group) if scheduler::is_busy(group) => {
                Err("an operation is in progress; see proactl volume status".into())
            }
            Some(group) => job.register(group).and_then(|_| job.back_up_volumes(group)).await,
        };
        let is_done = |name: &mut String| {
            *name == first || group.is_some_and(|group| group.items.iter().any(|it| it.repository == *name))
        };
        let done: Vec<String> = pending.extract_if(.., is_done).collect();
        failures.extend(
            result
                .err()
                .into_iter()
                .flat_map(|error| done.iter().map(move |it| (it.clone(), error.message.clone()))),
        );
    }
    Ok(failures)
}

fn download(origin: Origin) -> Result<Body> {
    let session = Session::reading(origin.access)?;
    let arguments = ["dump", &origin.snapshot.id, STORE_FILE];
    let mut command = session.repository(&origin.repository).read_command(&arguments)?;
    let mut restic = command.stderr(std::process::Stdio::inherit()).spawn().about("restic")?;
    let content = wire::chunks(restic.stdout.take().expect("the output is piped"));
    let end = stream::once(async move {
        let (status, _session) = (restic.wait().await?, session);
        if status.success() { Ok(Vec::new()) } else { Err(io::Error::other("restic failed")) }
    });
    Ok(wire::streamed(content.chain(end)))
}
