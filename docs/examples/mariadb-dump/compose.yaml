# MariaDB, saved as a dump of all databases, users and roles.
name: shop

services:
  db:
    image: mariadb:11
    user: mysql
    entrypoint: [bash, /load.sh]
    # The dump is restored beside this directory.
    command: [docker-entrypoint.sh, mariadbd, --datadir=/var/lib/mysql/data]
    environment:
      MARIADB_ROOT_PASSWORD: ${PASSWORD:?}
    volumes:
      - data:/var/lib/mysql
      - ./load.sh:/load.sh:ro
    healthcheck:
      # Only the final server listens on TCP.
      test: MYSQL_PWD=$$MARIADB_ROOT_PASSWORD mariadb -h 127.0.0.1 -u root -e 'select 1'
      start_period: 1m
    restart: always
    x-proa:
      backup:
        dump:
          command: >-
            MYSQL_PWD=$$MARIADB_ROOT_PASSWORD mariadb-dump -u root --all-databases --single-transaction
            --routines --events | gzip --rsyncable
          file: /var/lib/mysql/dump.sql.gz
          replaces: [data]
        verify: MYSQL_PWD=$$MARIADB_ROOT_PASSWORD mariadb-dump -u root --all-databases >/dev/null

volumes:
  data:
