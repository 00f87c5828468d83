//! The data that only some pages need, which is read while they are open.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use proa_admin_model::{logs::AuditEntry, routes};
use proa_base::known::{Gap, Partial};
use proa_base::{percent::component, utc::utc};
use proa_fleet_model::journal::{Line, MAX_LINES, Query};
use proa_fleet_model::service::{name::Name, release::Release};
use proa_machine_api::{Result, inventory::Machine};
use proa_machine_client::{observe::gather, wire};
use serde::Serialize;

use super::Dashboard;
use crate::diagnosis;

const LOG_LINES: usize = 200;
const AUDIT_ENTRIES: usize = 1000;
/// A search may read a machine's whole journal.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(60);
const TIMEOUT: Duration = Duration::from_secs(6);

/// A release with its place.
#[derive(Serialize)]
pub struct Numbered {
    project: Name,
    number: u32,
    #[serde(flatten)]
    release: Release,
}

async fn within<T>(limit: Duration, request: impl Future<Output = Result<T>>) -> Result<T> {
    tokio::time::timeout(limit, request).await.map_err(|_| "it does not respond")?
}

impl Dashboard {
    /// The machines that respond, and the gaps that the others leave in `what`.
    fn sources(&self, what: &str) -> Result<(Vec<Machine>, Vec<Gap>)> {
        let state = self.state.borrow();
        let (up, down): (Vec<_>, Vec<_>) =
            state.machines.current()?.iter().partition(|it| it.status.is_some());
        let gaps =
            down.iter().map(|it| Gap::new(format!("{what} of {}", it.machine.name), "it does not respond"));
        Ok((up.iter().map(|it| it.machine.clone()).collect(), gaps.collect()))
    }

    /// The newest entries first.
    pub(super) async fn audit(&self) -> Result<Partial<Vec<AuditEntry>>> {
        let (machines, mut gaps) = self.sources("the audit log")?;
        let all = within(TIMEOUT, async { Ok(diagnosis::audit_log(&self.cluster, &machines).await) }).await?;
        gaps.extend(all.gaps);
        Ok(Partial { value: all.value.into_iter().rev().take(AUDIT_ENTRIES).collect(), gaps })
    }

    pub(super) async fn volumes(&self) -> Result<Partial<serde_json::Value>> {
        Ok(Partial {
            value: within(TIMEOUT, self.cluster.any().get_from_fleet("v1/volumes")).await?,
            gaps: Vec::new(),
        })
    }

    /// The releases of one project, or of all for an empty name. The newest come first.
    pub(super) async fn releases(&self, project: &str) -> Result<Partial<Vec<Numbered>>> {
        let projects = match project {
            "" => BTreeSet::from_iter(
                self.state.borrow().view.current()?.services.iter().map(|it| it.stack.clone()),
            ),
            _ => [project.parse()?].into(),
        };
        let read = async |project: Name| {
            let path = format!("v1/stacks/{project}/releases");
            (
                within(TIMEOUT, self.cluster.any().get_from_fleet::<BTreeMap<u32, Release>>(&path)).await,
                project,
            )
        };
        let mut all = Partial::<Vec<_>>::default();
        for (result, project) in gather(projects.into_iter().map(read).collect()).await {
            let number = |(number, release)| Numbered { project: project.clone(), number, release };
            all.add(format!("the releases of {project}"), result.map(|it| it.into_iter().map(number)));
        }
        all.value.sort_by_key(|it| std::cmp::Reverse((it.release.created_unix_s, it.number)));
        Ok(all)
    }

    async fn text(&self, machine: Option<&Machine>, path: &str, is_search: bool) -> Result<String> {
        let peer = machine.map_or_else(|| self.cluster.any(), |it| self.cluster.on(it));
        let read = async { wire::read(peer.open(routes::FLEET, path).await?.into_body()).await };
        Ok(String::from_utf8_lossy(&within(if is_search { SEARCH_TIMEOUT } else { TIMEOUT }, read).await?)
            .into_owned())
    }

    /// The newest lines with `search` of a project, a service, one of its replicas, or a plain unit.
    pub(super) async fn log(&self, name: &str, search: &str) -> Result<Partial<Vec<String>>> {
        let (service, search) = (name.split('@').next().unwrap_or_default(), search.to_lowercase());
        let (mut services, mut is_plain) = (BTreeSet::new(), name.contains('.'));
        for it in self.state.borrow().view.last().iter().flat_map(|it| &it.services) {
            is_plain &= it.name.as_str() != service;
            services.extend((it.stack.as_str() == name).then(|| it.name.clone()));
        }
        if is_plain {
            let lines = if search.is_empty() { LOG_LINES } else { MAX_LINES as usize };
            let text = self
                .text(
                    None,
                    &format!("v1/units/{}/journal?lines={lines}", component(name)),
                    !search.is_empty(),
                )
                .await?;
            let found = Vec::from_iter(
                text.lines().filter(|it| it.to_lowercase().contains(&search)).map(str::to_owned),
            );
            return Ok(Partial {
                value: found[found.len().saturating_sub(LOG_LINES)..].to_vec(),
                gaps: Vec::new(),
            });
        }
        services.insert(service.parse()?);
        // A replica's name is a search too.
        let replica = name.contains('@').then(|| format!("{}.service", name.trim_end_matches(".service")));
        let search = Some(search).filter(|it| !it.is_empty()).or(replica.clone()).unwrap_or_default();
        let query = Query {
            services: services.into_iter().collect(),
            tail: Some(LOG_LINES as u32),
            search,
            ..Query::default()
        };
        let ((machines, mut gaps), mut entries) = (self.sources("the log")?, Vec::new());
        let read =
            async |it: &Machine| self.text(Some(it), &query.path(&it.id), !query.search.is_empty()).await;
        for (machine, result) in machines.iter().zip(gather(machines.iter().map(read).collect()).await) {
            let what = format!("the log of {}", machine.name);
            let parse =
                |text: String| Vec::from_iter(text.lines().filter_map(|it| serde_json::from_str(it).ok()));
            for line in result.map_or_else(|error| vec![Line::Error(error.message)], parse) {
                match line {
                    Line::Entry(entry) => entries.push(entry),
                    Line::Expired(time) => gaps
                        .push(Gap::new(format!("{what} before {} UTC", utc(time)), "its lines have expired")),
                    Line::Error(cause) => gaps.push(Gap::new(&what, cause)),
                }
            }
        }
        entries.retain(|it| replica.as_ref().is_none_or(|name| it.unit.as_str() == name));
        entries.sort_by_key(|it| it.time_unix_us);
        let newest = entries[entries.len().saturating_sub(LOG_LINES)..].iter();
        Ok(Partial {
            value: newest
                .map(|it| format!("{} {} | {}", utc(it.time_unix_us / 1_000_000), it.unit.stem(), it.message))
                .collect(),
            gaps,
        })
    }
}
