# Alert rules for /metrics and /metrics/cluster; see docs/monitoring.md.
groups:
  - name: proa
    rules:
      - alert: ProaUnreachable
        expr: absent(proa_cluster_has_quorum)
        for: 2m
        labels: {severity: critical}
        annotations: {summary: "Prometheus cannot read /metrics/cluster"}
      - alert: ProaNoQuorum
        expr: max(proa_cluster_has_quorum) == 0
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "The store has no quorum"}
      - alert: ProaMachineDown
        expr: max by (machine) (proa_machine_up) == 0
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.machine }} does not respond"}
      - alert: ProaServiceDown
        expr: max by (service) (proa_service_replicas_ready) == 0 and max by (service) (proa_service_replicas_desired) > 0 unless on (service) proa_job_failed
        for: 5m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.service }} has no ready replica"}
      - alert: ProaDeployFailed
        expr: max by (service) (proa_service_deploy_failed) == 1
        for: 1m
        labels: {severity: warning}
        annotations: {summary: "The last deployment of {{ $labels.service }} has failed"}
      - alert: ProaBackupOverdue
        expr: max by (repository) (time() - proa_backup_last_success_timestamp_seconds - 2 * proa_backup_interval_seconds) > 0
        for: 30m
        labels: {severity: critical}
        annotations: {summary: "The backup of {{ $labels.repository }} is overdue"}
      - alert: ProaCertificateExpiring
        expr: max by (name) (proa_certificate_expiry_timestamp_seconds) - time() < 2 * 86400
        for: 1m
        labels: {severity: critical}
        annotations: {summary: "{{ $labels.name }} expires within two days"}
      - alert: ProaRouteErrors
        expr: sum(rate(proa_route_responses_total{code="5xx"}[5m])) / sum(rate(proa_route_responses_total[5m])) > 0.05
        for: 5m
        labels: {severity: warning}
        annotations: {summary: "More than 5% of HTTP responses are server errors"}
      - alert: ProaContainerNearLimit
        expr: proa_container_memory_bytes / proa_container_memory_limit_bytes > 0.95
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "{{ $labels.unit }} is near its memory limit"}
      - alert: ProaFinding
        expr: max by (kind, subject) (proa_findings{kind!~"no-quorum|unreachable-machine|dead-member|overdue-backup|version-skew"})
        for: 15m
        labels: {severity: warning}
        annotations: {summary: "proactl doctor reports {{ $labels.kind }} {{ $labels.subject }}"}
