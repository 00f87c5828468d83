include:
  - {path: metrics/metrics.yaml, env_file: metrics/metrics.env}

services:
  app:
    extends: {file: base/common.yaml, service: common}
    environment: [LEVEL=info]
    cap_add: [NET_ADMIN]
    links: ["metrics:stats"]
    ports: ["8082:80"]
    user: "1000"
  debug:
    extends: app
    profiles: [debug]
