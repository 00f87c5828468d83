//! The Prometheus metrics that have labels: of the cluster, and of a machine's containers and proxy.

use std::collections::BTreeMap;

use proa_fleet_model::service::catalog::Catalog;
use proa_fleet_model::{service::records::replica_key, service::status::State, usage::Usage};
use proa_machine_api::traffic::{BOUNDS_MS, Traffic};
use proa_machine_api::view::View;

use crate::doctor::{Observation, diagnose};

/// Samples by the name and the help text of their metric. Names of counters end in `_total`, and a histogram has
/// three: `_bucket`, `_count` and `_sum`.
#[derive(Default)]
struct Metrics(BTreeMap<(&'static str, &'static str), BTreeMap<String, f64>>);

impl Metrics {
    /// Samples with equal labels are added up, because Prometheus rejects duplicates.
    fn add(&mut self, name: &'static str, help: &'static str, labels: &[(&str, &str)], value: f64) {
        let label = |(name, value): &(&str, &str)| {
            format!("{name}=\"{}\"", value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n"))
        };
        let labels = Vec::from_iter(labels.iter().map(label)).join(",");
        *self.0.entry((name, help)).or_default().entry(labels).or_default() += value;
    }

    fn render(self) -> String {
        let family = |((name, help), samples): ((&str, &str), BTreeMap<String, f64>)| {
            let kind = if name.ends_with("_total") { "counter" } else { "gauge" };
            let line = |(labels, value): (String, f64)| {
                if labels.is_empty() {
                    format!("{name} {value}\n")
                } else {
                    format!("{name}{{{labels}}} {value}\n")
                }
            };
            let head = match name.strip_suffix("_bucket") {
                Some(name) => format!("# HELP {name} {help}\n# TYPE {name} histogram\n"),
                None if name.ends_with("_count") || name.ends_with("_sum") => String::new(),
                None => format!("# HELP {name} {help}\n# TYPE {name} {kind}\n"),
            };
            // The format requires a histogram's buckets in the order of their bounds, which are not negative.
            let mut samples = Vec::from_iter(samples);
            samples.sort_by_cached_key(|(labels, _)| {
                let (rest, bound) = labels.rsplit_once(",le=").unwrap_or((labels, ""));
                (rest.to_owned(), bound.trim_matches('"').parse().map_or(0, f64::to_bits))
            });
            head + &String::from_iter(samples.into_iter().map(line))
        };
        self.0.into_iter().map(family).collect()
    }
}

/// The machines as targets of Prometheus's HTTP service discovery. A machine that is down stays among them.
pub fn targets(machines: &[proa_machine_api::inventory::Machine]) -> serde_json::Value {
    let target = |it: &proa_machine_api::inventory::Machine| serde_json::json!({"targets": [it.endpoint()], "labels": {"machine": it.name}});
    machines.iter().map(target).collect()
}

/// The metrics of services, routes, certificates, backups and findings.
pub fn cluster(observation: &Observation) -> String {
    let mut metrics = Metrics::default();
    for report in &observation.machines {
        metrics.add(
            "proa_machine_up",
            "Whether the machine responds.",
            &[("machine", &report.machine.name)],
            report.status.is_some().into(),
        );
    }
    metrics.add(
        "proa_cluster_has_quorum",
        "Whether the cluster's state can be read.",
        &[],
        observation.view.is_some().into(),
    );
    for finding in diagnose(observation) {
        let severity = finding.severity.as_str();
        for subject in finding.each_subject() {
            let labels = [("kind", finding.kind), ("severity", severity), ("subject", subject)];
            metrics.add("proa_findings", "Findings of proactl doctor.", &labels, 1.0);
        }
    }
    if let Some(view) = &observation.view {
        services(view, &mut metrics);
    }
    let records = observation.backups.iter().filter(|it| it.settings.is_some()).flat_map(|it| &it.records);
    for (repository, it) in records.filter(|(_, it)| it.is_current) {
        let labels = [("repository", repository.as_str()), ("volume", it.volume.id.as_str())];
        let mut add = |name, help, value| metrics.add(name, help, &labels, value);
        add(
            "proa_backup_last_success_timestamp_seconds",
            "Time of the newest backup at the target, or 0.",
            it.saved_unix_s.unwrap_or(0) as f64,
        );
        add("proa_backup_interval_seconds", "Interval between backups.", it.every_s as f64);
        add("proa_backup_failed", "Whether the last backup has failed.", it.error.is_some().into());
        add(
            "proa_backup_size_bytes",
            "Size of the newest backup's files.",
            it.size_bytes.unwrap_or(0) as f64,
        );
    }
    metrics.render()
}

fn services(view: &View, metrics: &mut Metrics) {
    for it in view.services.iter().filter(|it| !it.one_off) {
        let labels =
            [("service", it.name.as_str()), ("stack", it.stack.as_str()), ("project", it.stack.as_str())];
        let mut add = |name, help, value| metrics.add(name, help, &labels, value);
        add("proa_service_replicas_desired", "Replicas that the service should have.", it.desired.into());
        add("proa_service_replicas_ready", "Replicas that are healthy or have completed.", it.ready.into());
        add(
            "proa_service_restarts",
            "Automatic restarts of the current replicas.",
            it.replicas.iter().map(|it| f64::from(it.restarts)).sum(),
        );
        add("proa_service_version", "Version that the service should run.", it.version.into());
        add(
            "proa_service_deploying",
            "Whether replicas are being replaced.",
            matches!(it.state, State::Updating | State::RollingBack).into(),
        );
        add(
            "proa_service_deploy_failed",
            "Whether the last deployment has failed.",
            it.failure.is_some().into(),
        );
        if let Some(runs) = &it.runs {
            add(
                "proa_job_last_start_timestamp_seconds",
                "Start of a scheduled job's last run, or 0.",
                runs.started_unix_s.unwrap_or(0) as f64,
            );
            add(
                "proa_job_failed",
                "Whether a scheduled job's last run has failed.",
                runs.failure.is_some().into(),
            );
        }
        let serving = it.replicas.iter().filter(|it| it.is_ready() && it.readiness != Some(false)).count();
        for route in &it.routes {
            let (url, project) = (route.url.as_str(), it.stack.as_str());
            let labels = [("url", url), ("service", it.name.as_str()), ("route", url), ("project", project)];
            metrics.add(
                "proa_route_replicas",
                "Replicas that get the route's requests.",
                &labels,
                serving as f64,
            );
        }
    }
    for (name, (_, end)) in &view.certificates {
        metrics.add(
            "proa_certificate_expiry_timestamp_seconds",
            "End of an HTTPS certificate's validity.",
            &[("name", name)],
            *end as f64,
        );
    }
    for host in view.pending_certificates.keys() {
        metrics.add(
            "proa_certificate_missing",
            "Routed hosts without a valid certificate.",
            &[("host", host)],
            1.0,
        );
    }
}

/// The service and the project that something belongs to.
#[derive(Clone, Copy, Debug, Default)]
pub struct Owner<'a> {
    /// The service's name.
    pub service: &'a str,
    /// The project's name.
    pub project: &'a str,
}

/// The owners of replicas and routes.
#[derive(Clone, Debug, Default)]
pub struct Owners {
    projects: BTreeMap<String, String>,
    routes: BTreeMap<String, String>,
}

impl Owners {
    /// Those in the records of services.
    pub fn of(catalog: &Catalog) -> Self {
        let routes = catalog
            .services
            .iter()
            .flat_map(|(name, it)| it.network.routes.iter().map(move |it| (it.url(), name.to_string())));
        let projects = catalog.services.iter().map(|(name, it)| (name.to_string(), it.stack.to_string()));
        Self { projects: projects.collect(), routes: routes.collect() }
    }

    fn service(&self, name: &str) -> Option<Owner<'_>> {
        self.projects.get_key_value(name).map(|(service, project)| Owner { service, project })
    }

    /// The owner of a route, by its URL. A redirect from HTTP to HTTPS has none.
    pub fn route(&self, url: &str) -> Option<Owner<'_>> {
        self.service(self.routes.get(url)?)
    }

    /// The owner of a replica.
    pub fn unit(&self, unit: &str) -> Option<Owner<'_>> {
        self.service(replica_key(&unit.parse().ok()?)?.0.as_str())
    }
}

/// The metrics of a machine's containers and routes.
pub fn workloads(containers: &[Usage], routes: &BTreeMap<String, Traffic>, owners: &Owners) -> String {
    let mut metrics = Metrics::default();
    for (url, it, Owner { service, project }) in
        routes.iter().filter_map(|(url, it)| Some((url, it, owners.route(url)?)))
    {
        let labels = [("route", url.as_str()), ("service", service), ("project", project)];
        let mut add = |name, help, label: Option<(&str, &str)>, value| {
            metrics.add(name, help, &Vec::from_iter(labels.into_iter().chain(label)), value);
        };
        for (class, count) in ["1xx", "2xx", "3xx", "4xx", "5xx"].into_iter().zip(it.by_class) {
            add(
                "proa_route_requests_total",
                "Requests of a route, by status class.",
                Some(("code", class)),
                count as f64,
            );
        }
        let (help, bounds) =
            ("Time until the headers of a response.", BOUNDS_MS.map(|it| (it as f64 / 1000.0).to_string()));
        for (bound, slower) in bounds.iter().map(String::as_str).zip(it.slower).chain([("+Inf", 0)]) {
            add(
                "proa_route_latency_seconds_bucket",
                help,
                Some(("le", bound)),
                it.requests().saturating_sub(slower) as f64,
            );
        }
        add("proa_route_latency_seconds_count", help, None, it.requests() as f64);
        add("proa_route_latency_seconds_sum", help, None, it.total_ms as f64 / 1000.0);
    }
    for it in containers {
        let service =
            it.unit.parse().ok().and_then(|unit| replica_key(&unit)).map(|(name, _)| name.to_string());
        let (service, project) =
            (service.unwrap_or_default(), owners.unit(&it.unit).unwrap_or_default().project);
        let mut add = |name, help, value| {
            metrics.add(
                name,
                help,
                &[("unit", &it.unit), ("service", &service), ("project", project)],
                value,
            );
        };
        add("proa_container_cpu_seconds_total", "CPU time used.", it.cpu_us as f64 / 1e6);
        add(
            "proa_container_memory_bytes",
            "Memory in use, without inactive page cache.",
            it.memory_bytes as f64,
        );
        add("proa_container_processes", "Number of processes.", it.processes as f64);
        add("proa_container_receive_bytes_total", "Network traffic received.", it.received_bytes as f64);
        add("proa_container_transmit_bytes_total", "Network traffic sent.", it.sent_bytes as f64);
        if let Some(limit) = it.memory_limit_bytes {
            add("proa_container_memory_limit_bytes", "Memory limit.", limit as f64);
        }
    }
    metrics.render()
}

/// The metrics of the whole proxy, from the output of HAProxy's `show stat`.
pub fn proxy(proxy_statistics: &str) -> String {
    let mut metrics = Metrics::default();
    let header = proxy_statistics.lines().next().unwrap_or_default();
    let frontend = proxy_statistics.lines().find(|it| it.starts_with("routes,FRONTEND,")).unwrap_or_default();
    for (column, value) in header.split(',').zip(frontend.split(',')) {
        if let Some((class, count)) = column.strip_prefix("hrsp_").zip(value.parse().ok()) {
            metrics.add(
                "proa_route_responses_total",
                "Responses of all routes on this machine, by status class.",
                &[("code", class)],
                count,
            );
        }
    }
    metrics.render()
}
