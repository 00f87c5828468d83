name: prometheus
services:
  server:
    image: quay.io/prometheus/prometheus:v3
    command: [--config.file=/etc/prometheus/prometheus.yml, --storage.tsdb.path=/prometheus]
    volumes:
      - ./prometheus.yml:/etc/prometheus/prometheus.yml:ro
      - ./alerts.yml:/etc/prometheus/alerts.yml:ro
      - data:/prometheus
    secrets: [identity]
    x-proa:
      access: [cluster]
      backup: false
secrets:
  identity: {external: true}
volumes:
  data:
