# Run by promtool test rules. Each rule is silent at the first time, and fires at the second.
rule_files: [../../docs/examples/prometheus/alerts.yml]
tests:
  - interval: 1m
    input_series:
      - {series: 'proa_cluster_has_quorum', values: 1x9 stale}
    alert_rule_test:
      - {alertname: ProaUnreachable, eval_time: 9m}
      - alertname: ProaUnreachable
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "Prometheus cannot read /metrics/cluster"}
  - interval: 1m
    input_series:
      - {series: 'proa_cluster_has_quorum{instance="a"}', values: 0x20}
      - {series: 'proa_cluster_has_quorum{instance="b"}', values: 1x9 0x10}
    alert_rule_test:
      - {alertname: ProaNoQuorum, eval_time: 9m}
      - alertname: ProaNoQuorum
        eval_time: 12m
        exp_alerts:
          - exp_labels: {severity: critical}
            exp_annotations: {summary: "The store has no quorum"}
  - interval: 1m
    input_series:
      - {series: 'proa_machine_up{machine="m1"}', values: 0x30}
    alert_rule_test:
      - {alertname: ProaMachineDown, eval_time: 10m}
      - alertname: ProaMachineDown
        eval_time: 16m
        exp_alerts:
          - exp_labels: {severity: warning, machine: m1}
            exp_annotations: {summary: "m1 does not respond"}
  - interval: 1m
    input_series:
      - {series: 'proa_service_replicas_ready{service="db"}', values: 0x10}
      - {series: 'proa_service_replicas_desired{service="db"}', values: 1x10}
      - {series: 'proa_service_replicas_ready{service="job"}', values: 0x10}
      - {series: 'proa_service_replicas_desired{service="job"}', values: 1x10}
      - {series: 'proa_job_failed{service="job"}', values: 0x10}
    alert_rule_test:
      - {alertname: ProaServiceDown, eval_time: 4m}
      - alertname: ProaServiceDown
        eval_time: 6m
        exp_alerts:
          - exp_labels: {severity: critical, service: db}
            exp_annotations: {summary: "db has no ready replica"}
  - interval: 1m
    input_series:
      - {series: 'proa_service_deploy_failed{service="db"}', values: 0x4 1x5}
    alert_rule_test:
      - {alertname: ProaDeployFailed, eval_time: 4m}
      - alertname: ProaDeployFailed
        eval_time: 7m
        exp_alerts:
          - exp_labels: {severity: warning, service: db}
            exp_annotations: {summary: "The last deployment of db has failed"}
  - interval: 1m
    input_series:
      - {series: 'proa_backup_last_success_timestamp_seconds{repository="cluster"}', values: 0x200}
      - {series: 'proa_backup_interval_seconds{repository="cluster"}', values: 3600x200}
    alert_rule_test:
      - {alertname: ProaBackupOverdue, eval_time: 140m}
      - alertname: ProaBackupOverdue
        eval_time: 160m
        exp_alerts:
          - exp_labels: {severity: critical, repository: cluster}
            exp_annotations: {summary: "The backup of cluster is overdue"}
  - interval: 1m
    input_series:
      - {series: 'proa_certificate_expiry_timestamp_seconds{name="shop"}', values: 173400x20}
    alert_rule_test:
      - {alertname: ProaCertificateExpiring, eval_time: 9m}
      - alertname: ProaCertificateExpiring
        eval_time: 15m
        exp_alerts:
          - exp_labels: {severity: critical, name: shop}
            exp_annotations: {summary: "shop expires within two days"}
  - interval: 1m
    input_series:
      - {series: 'proa_route_responses_total{code="2xx"}', values: 0+100x30}
      - {series: 'proa_route_responses_total{code="5xx"}', values: 0x10 20+20x20}
    alert_rule_test:
      - {alertname: ProaRouteErrors, eval_time: 10m}
      - alertname: ProaRouteErrors
        eval_time: 25m
        exp_alerts:
          - exp_labels: {severity: warning}
            exp_annotations: {summary: "More than 5% of HTTP responses are server errors"}
  - interval: 1m
    input_series:
      - {series: 'proa_container_memory_bytes{unit="db"}', values: 90x9 99x30}
      - {series: 'proa_container_memory_limit_bytes{unit="db"}', values: 100x40}
    alert_rule_test:
      - {alertname: ProaContainerNearLimit, eval_time: 20m}
      - alertname: ProaContainerNearLimit
        eval_time: 30m
        exp_alerts:
          - exp_labels: {severity: warning, unit: db}
            exp_annotations: {summary: "db is near its memory limit"}
  - interval: 1m
    input_series:
      - {series: 'proa_findings{kind="full-disk",subject="m1"}', values: 1x30}
      - {series: 'proa_findings{kind="version-skew",subject=""}', values: 1x30}
    alert_rule_test:
      - {alertname: ProaFinding, eval_time: 10m}
      - alertname: ProaFinding
        eval_time: 20m
        exp_alerts:
          - exp_labels: {severity: warning, kind: full-disk, subject: m1}
            exp_annotations: {summary: "proactl doctor reports full-disk m1"}
