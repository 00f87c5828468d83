services:
  metrics:
    image: example.com/metrics:${TAG:?}
    environment: [TAG]
    volumes: ["./series:/series"]
