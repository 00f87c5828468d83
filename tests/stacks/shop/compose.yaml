x-defaults: &defaults
  restart: unless-stopped
  security_opt: ["no-new-privileges:true"]

services:
  web:
    <<: *defaults
    image: example.com/shop/web:${TAG:-1}
    command: serve --title "The shop" --price '$$5'
    ports: ["8080:80", "127.0.0.1:9000-9001:9000-9001/udp"]
    volumes:
      - ./conf/web.conf:/etc/web.conf:ro
      - ./site:/srv/site:ro
      - /etc/localtime:/etc/localtime:ro
    networks: [default, back]
    extra_hosts: ["gateway:host-gateway"]
    read_only: true
    init: true
    tmpfs: /tmp:size=1m
    depends_on:
      migrate: {condition: service_completed_successfully}
  migrate:
    image: example.com/shop/migrate:1
    networks: [back]
    depends_on:
      db: {condition: service_healthy}
  db:
    <<: *defaults
    image: postgres:17
    container_name: shop-database
    environment: {POSTGRES_PASSWORD_FILE: /run/secrets/password, WORKERS: 4}
    secrets: [password]
    volumes: ["data:/var/lib/postgresql/data", "./backups:/backups", /cache]
    networks: [back]
    shm_size: 128m
    ulimits: {nofile: {soft: 1024, hard: 2048}, nproc: 500}
    sysctls: [net.core.somaxconn=256]
    healthcheck: {test: pg_isready, interval: 1500ms, start_period: 90s}

networks:
  back: {internal: true}
volumes:
  data:
  unused:
secrets:
  password: {file: conf/password}
