# Highly available PostgreSQL. The guide is docs/databases.md.
name: postgres

services:
  db:
    image: ${IMAGE:?set IMAGE to the image that you have built from the Containerfile}
    init: true
    command:
      - sh
      - -ec
      - |
        export PATRONI_SUPERUSER_PASSWORD="$$(cat /run/secrets/postgres-password)"
        export PATRONI_REPLICATION_PASSWORD="$$(cat /run/secrets/patroni-password)"
        export PATRONI_RESTAPI_USERNAME=patroni PATRONI_RESTAPI_PASSWORD="$$PATRONI_REPLICATION_PASSWORD"
        exec patroni /etc/patroni.yml
    environment:
      # The key in the store. Each database of a cluster needs its own.
      PATRONI_SCOPE: ${COMPOSE_PROJECT_NAME}
      PATRONI_NAME: db-{{.Task.Slot}}
      PATRONI_RESTAPI_CONNECT_ADDRESS: db-{{.Task.Slot}}:8008
      PATRONI_POSTGRESQL_CONNECT_ADDRESS: db-{{.Task.Slot}}:5432
    secrets: [postgres-password, patroni-password]
    volumes:
      - ./patroni.yml:/etc/patroni.yml:ro
      - data:/var/lib/postgresql
    shm_size: 256m
    stop_grace_period: 1m
    deploy:
      replicas: 3
    # A standby is healthy only while it replicates. Until then, no other replica is stopped.
    healthcheck:
      test: >-
        curl -fsS http://127.0.0.1:8008/health |
        grep -qE '"role": "primary"|"replication_state": "streaming"'
      interval: 5s
      timeout: 5s
      start_interval: 1s
      # It must cover the first copy of the database.
      start_period: 10m
    x-proa:
      stateful: true
      # No other stack can read or change Patroni's keys, such as the leader lock.
      store_prefixes: ["/service/${COMPOSE_PROJECT_NAME}/"]
      # Only the primary gets the connections to db:5432.
      readiness:
        test: [CMD, curl, -fsS, -o, /dev/null, http://127.0.0.1:8008/primary]
        interval: 500ms
        timeout: 5s
        retries: 1
    # The primary hands over before it stops. On a standby, Patroni refuses the request.
    pre_stop:
      # A standby that has just returned cannot confirm commits until Patroni has added it to the quorum.
      - command:
          - sh
          - -c
          - >-
            for attempt in $$(seq 10); do
            curl -s -m 1 http://127.0.0.1:8008/patroni | grep -q '"sync_state": "async"' || break; sleep 1;
            done
      - command:
          - sh
          - -c
          - >-
            echo "user = patroni:$$(cat /run/secrets/patroni-password)" |
            curl -sS -K - -m 30 -d "{\"leader\": \"$$PATRONI_NAME\"}" http://127.0.0.1:8008/switchover

volumes:
  data:

secrets:
  postgres-password: {external: true}
  patroni-password: {external: true}
