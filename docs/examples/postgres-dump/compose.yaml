# PostgreSQL, saved as a dump of all databases and roles.
name: shop

services:
  db:
    image: postgres:17
    user: postgres
    entrypoint: [bash, /load.sh]
    command: [docker-entrypoint.sh, postgres]
    environment:
      POSTGRES_PASSWORD: ${PASSWORD:?}
      # The dump is restored beside this directory.
      PGDATA: /var/lib/postgresql/data/pgdata
    volumes:
      - data:/var/lib/postgresql/data
      - ./load.sh:/load.sh:ro
    healthcheck:
      # Only the final server listens on TCP.
      test: [CMD, pg_isready, -q, -h, 127.0.0.1]
      start_period: 1m
    restart: always
    x-proa:
      backup:
        dump:
          command: pg_dumpall | gzip --rsyncable
          file: /var/lib/postgresql/data/dump.sql.gz
          replaces: [data]
        verify: pg_dumpall >/dev/null

volumes:
  data:
