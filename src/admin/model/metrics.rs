//! The Prometheus metrics that have labels: of the cluster, and of a machine's containers and proxy.

use std::collections::BTreeMap;

use proa_fleet_model::{service::records::replica_key, service::status::State, usage::Usage};
use proa_machine_api::view::View;

use crate::doctor::{Observation, diagnose};

/// Samples by the name and the help text of their metric. Names of counters end in `_total`.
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
            format!(
                "# HELP {name} {help}\n# TYPE {name} {kind}\n{}",
                String::from_iter(samples.into_iter().map(line))
            )
        };
        self.0.into_iter().map(family).collect()
    }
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
        let labels = [("service", it.name.as_str()), ("stack", it.stack.as_str())];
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
            let labels = [("url", route.url.as_str()), ("service", it.name.as_str())];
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

/// The metrics of a machine's containers, and of its proxy from the output of HAProxy's `show stat`.
pub fn machine(containers: &[Usage], proxy_statistics: &str) -> String {
    let mut metrics = Metrics::default();
    for it in containers {
        let service = it
            .unit
            .parse()
            .ok()
            .and_then(|unit| replica_key(&unit))
            .map(|(name, _)| name.to_string())
            .unwrap_or_default();
        let mut add =
            |name, help, value| metrics.add(name, help, &[("unit", &it.unit), ("service", &service)], value);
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
