# A Flask application with PostgreSQL, a migration, a worker, a scheduled job and uploads.
name: files

x-app: &app
  build: {context: ., dockerfile: Containerfile}
  init: true
  secrets: [db-password]
  volumes: ["uploads:/uploads"]
  depends_on:
    migrate: {condition: service_completed_successfully}

services:
  db:
    image: postgres:17
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/db-password}
    secrets: [db-password]
    volumes: ["data:/var/lib/postgresql/data"]
    healthcheck: {test: [CMD, pg_isready, -q, -h, 127.0.0.1], start_period: 1m, start_interval: 1s}
    restart: always

  migrate:
    <<: *app
    command: flask migrate
    volumes: []
    depends_on:
      db: {condition: service_healthy}
    x-proa: {timeout: 10m}

  web:
    <<: *app
    command: gunicorn --bind :8000 --threads 4 app:app
    ports: ["8000:8000"]
    healthcheck:
      test: [CMD, python3, -c, "import urllib.request; urllib.request.urlopen('http://127.0.0.1:8000')"]
      start_period: 30s
      start_interval: 1s
    # Without these, a service with a volume has one replica, which stops before the next one starts.
    deploy: {replicas: 2, update_config: {order: start-first}}

  worker:
    <<: *app
    command: flask work
    restart: always

  expire:
    <<: *app
    command: flask expire
    x-proa: {schedule: "30 3 * * *", timezone: Europe/Berlin, timeout: 1h}

volumes:
  data:
  uploads:

secrets:
  db-password: {external: true}
