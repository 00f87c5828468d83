version: "3.8"

services:
  api:
    image: example.com/api:2
    hostname: "api-{{.Task.Slot}}"
    environment: ["NODE=${NODE:-{{.Node.Hostname}}}"]
    ports: [{target: 80, published: 8081}]
    networks: {public: {aliases: [backend]}}
    configs: [{source: settings, target: /etc/api.ini, mode: 0440}]
    secrets: [token]
    volumes: [/scratch]
    deploy:
      replicas: 2
      update_config: {parallelism: 2, delay: 1s, order: start-first}
      restart_policy: {condition: on-failure, max_attempts: 3}
      resources: {reservations: {cpus: "0.1"}}
      placement:
        constraints: [node.role == worker, node.labels.disk == ssd]
        preferences: [{spread: node.labels.zone}]
  agent:
    image: example.com/agent:2
    network_mode: host
    volumes:
      - /var/run/docker.sock:/var/run/docker.sock
      - {type: volume, source: state, target: /state}
      - {type: tmpfs, target: /work, tmpfs: {size: 1m}}
    deploy: {mode: global}

networks:
  public: {external: true}
volumes:
  state: {external: {name: agent-state}}
configs:
  settings: {content: "project = ${COMPOSE_PROJECT_NAME}"}
secrets:
  token: {external: true}
