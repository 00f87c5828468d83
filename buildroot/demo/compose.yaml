# The demo application. `make run` and `proa cluster` serve its images to the machines.
name: demo

services:
  web:
    image: demo.proa.test/busybox
    command: httpd -f -p 80 -h /www
    init: true
    environment:
      GREETING: ${GREETING:-Hello}
      MACHINE: "{{.Node.Hostname}}"
    volumes:
      - ./www:/www:ro
    ports:
      - 8080:80
    depends_on:
      db:
        condition: service_healthy
    restart: always
    deploy:
      replicas: 2

  db:
    image: demo.proa.test/valkey
    command: valkey-server --dir /data --appendonly yes --appendfsync always --protected-mode no
    volumes:
      - data:/data
    healthcheck:
      test: [CMD, valkey-cli, -e, ping]
      start_period: 1m
    restart: always

volumes:
  data:
