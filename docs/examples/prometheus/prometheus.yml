global:
  scrape_interval: 15s
rule_files: [alerts.yml]
scrape_configs:
  # 172.17.42.1 is the machine that runs this container.
  - job_name: proa-cluster
    scheme: https
    metrics_path: /metrics/cluster
    tls_config: &identity
      ca_file: /run/secrets/identity
      cert_file: /run/secrets/identity
      key_file: /run/secrets/identity
      server_name: machine.proa.internal
    static_configs:
      - targets: ["172.17.42.1:2387"]
  - job_name: proa-machines
    scheme: https
    tls_config: *identity
    http_sd_configs:
      - url: https://172.17.42.1:2387/v1/targets
        tls_config: *identity
