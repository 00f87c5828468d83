services:
  app:
    environment: {LEVEL: debug}
    ports: !override ["8083:80"]
    user: !reset null
    volumes: ["./logs:/logs"]
