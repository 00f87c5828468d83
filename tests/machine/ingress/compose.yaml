# A web server with keep-alive connections that dies at once on SIGTERM: the machine's HAProxy, in a container.
name: shop
services:
  web:
    image: demo.proa.test/busybox
    command: /host/ld-linux-x86-64.so.2 --library-path /host /haproxy -db -f /server.cfg ${FLAG:-}
    init: true
    restart: always
    environment:
      VERSION: ${VERSION:-1}
    volumes:
      - /usr/lib/x86_64-linux-gnu:/host:ro
      - /usr/bin/haproxy:/haproxy:ro
    configs: [server.cfg]
    secrets: [page]
    ports: ["8080:80"]
    deploy:
      replicas: ${REPLICAS:-2}
      update_config: {monitor: 1s}
      labels:
        traefik.http.routers.web.rule: Host(`shop.test`)
        traefik.http.routers.web.entrypoints: ${ENTRY_POINT:-web}
secrets:
  page: {external: true}
configs:
  server.cfg:
    content: |
      global
        maxconn 500
        httpclient.ssl.verify none
      frontend web
        mode http
        timeout client 60s
        bind :80
        http-request return content-type text/plain lf-file /run/secrets/page
