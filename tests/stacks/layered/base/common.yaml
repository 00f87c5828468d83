services:
  common:
    image: example.com/app:3
    env_file: [common.env, {path: local.env, required: false}]
    cap_add: [NET_RAW]
    volumes: ["./logs:/logs:ro", "./state:/state"]
