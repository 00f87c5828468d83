//! The requests of `proactl backup`.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures_util::{StreamExt, stream};
use http::Response;
use proa_backup_model::api::{self, Opened, Origin, Request};
use proa_backup_model::{CLUSTER, NO_TARGET, STORE_FILE, plan::Group, tenancy};
use proa_base::projects::Projects;
use proa_machine_api::{About, Code, Error, Result};
use proa_machine_client::wire::{self, Body};
use proa_machine_host::Host;
use proa_volume_executor::job;
use serde_json::{Value, to_value};

use super::{Cause, Job, maintenance::Depth, records, repository::Session, scheduler, setup};
use crate::volumes::{self, Extent};

const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(5);

/// The work continues if the client disconnects.
pub async fn respond(
    host: Arc<Host>,
    mut request: Request,
    projects: Option<Projects>,
) -> Result<Response<Body>> {
    if let Some(projects) = &projects {
        confine(&host, &mut request, projects).await?;
    }
    if let Request::Download(origin) = request {
        return download(origin).map(Response::new);
    }
    let task = tokio::spawn(async move { Box::pin(run(&host, request, projects)).await });
    let chunks = stream::unfold(Some(task), |task| async {
        let mut task = task?;
        let Ok(result) = tokio::time::timeout(KEEPALIVE_INTERVAL, &mut task).await else {
            return Some((Ok(b" ".to_vec()), Some(task)));
        };
        let response: api::Response<Value> =
            result.map_err(Error::from).flatten().map_err(|error| (error.code.status(), error.message));
        Some((serde_json::to_vec(&response).map_err(io::Error::other), None))
    });
    Ok(Response::new(wire::streamed(chunks)))
}

/// Checks a deployer's request, and gives it the cluster's own target.
async fn confine(host: &Host, request: &mut Request, projects: &Projects) -> Result {
    let (overview, cluster) =
        (records::overview(host).await?, host.fleet()?.registry.read_cluster().await?.0);
    let place = request.confine(&overview.records, cluster.catalog(), projects);
    if let Some(access) = place.map_err(|it| Error::new(Code::Denied, it))? {
        *access = records::access(host, &overview.settings.ok_or(NO_TARGET)?).await?;
    }
    Ok(())
}

async fn run(host: &Host, request: Request, projects: Option<Projects>) -> Result<Value> {
    Ok(match request {
        Request::Set(setup) => to_value(setup::set(host, setup).await?),
        Request::Remove => to_value(setup::remove(host).await?),
        Request::Open(other) => {
            let Opened { mut access, mut catalog } = setup::open(host, other).await?;
            if let Some(projects) = &projects {
                (access, catalog.records) =
                    (access.without_credentials(), tenancy::visible(catalog.records, projects));
            }
            to_value(Opened { access, catalog })
        }
        Request::Report => to_value(proa_volume_operations_agent::agent::publish().await?),
        Request::Run(names) => to_value(for_groups(host, &names, Work::BackUp).await?),
        Request::Verify(names) => to_value(for_groups(host, &names, Work::Drill).await?),
        Request::Accept(name) => to_value(Job::begin(host).await?.accept(&name).await?),
        Request::Check(name) => to_value(Job::begin(host).await?.check(&name, Depth::All).await?),
        Request::Prune(name) => to_value(Job::begin(host).await?.prune(&name, Cause::Request).await?),
        Request::Delete(name) => to_value(Job::begin(host).await?.delete(&name).await?),
        Request::List(access, name) => to_value(Session::new(access)?.snapshots(&name).await?),
        Request::Read(Origin { access, repository, snapshot, .. }, file) => Ok(Session::new(access)?
            .holding(&repository, &snapshot)?
            .read_json(&["dump", &snapshot.id, &file])
            .await?),
        Request::Images(origin) => to_value(super::cluster::restore_images(origin).await?),
        Request::Stage(origin, id, index) => to_value(volumes::stage(origin, Extent::All, id, index).await?),
        Request::StageEmpty(origin, id, index) => {
            to_value(volumes::stage(origin, Extent::TopDirectory, id, index).await?)
        }
        Request::RestorePath(origin, source, path) => {
            to_value(volumes::restore_path(origin, source, path).await?)
        }
        Request::Import(origin, source) => to_value(
            proa_volume_operations_agent::import(&source, volumes::stage(origin, Extent::All, job::LOCAL, 0))
                .await?,
        ),
        Request::Download(_) => unreachable!("it has its own response"),
    }?)
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Work {
    BackUp,
    Drill,
}

async fn back_up(job: &Job<'_>, group: &Group) -> Result {
    job.register(group).await?;
    job.back_up_volumes(group).await?;
    // Without its entry in the catalog, a restore from the target alone would not find a volume.
    job.back_up_cluster(Cause::Change).await.about("it is saved, but the list of volumes is not")
}

/// Does some work for the groups of some repositories. Returns the error of each repository for which it has failed.
async fn for_groups(host: &Host, names: &[String], work: Work) -> Result<Vec<(String, String)>> {
    let (mut pending, mut failures) = (names.to_vec(), Vec::new());
    while let Some(first) = pending.first().cloned() {
        let job = Job::begin(host).await?;
        let (cluster, groups) = job.groups().await?;
        let group =
            scheduler::own_groups(&groups).find(|group| group.items.iter().any(|it| it.repository == first));
        let result = match group {
            _ if first == CLUSTER => job.back_up_cluster(Cause::Request).await,
            None => Err("it has moved or was removed".into()),
            Some(group) if scheduler::is_busy(group) => {
                Err("an operation is in progress; see proactl volume status".into())
            }
            Some(group) if work == Work::Drill => job.drill(&cluster, &groups, group).await,
            Some(group) => back_up(&job, group).await,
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
    let session = Session::new(origin.access)?;
    let arguments = ["dump", &origin.snapshot.id, STORE_FILE];
    let mut command = session.holding(&origin.repository, &origin.snapshot)?.read_command(&arguments)?;
    let mut restic = command.stderr(std::process::Stdio::inherit()).spawn().about("restic")?;
    let content = wire::chunks(restic.stdout.take().expect("the output is piped"));
    let end = stream::once(async move {
        let (status, _session) = (restic.wait().await?, session);
        if status.success() { Ok(Vec::new()) } else { Err(io::Error::other("restic failed")) }
    });
    Ok(wire::streamed(content.chain(end)))
}
