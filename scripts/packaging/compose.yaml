# The demo of docs/guide/getting-started.md: one node, the drive "demo" and the sandbox "hello".
name: agentdrive
services:
  agentdrive:
    image: agentdrive
    pull_policy: never # load it from dist/agentdrive-image.tar
    container_name: agentdrive
    entrypoint: agentdrive-demo
    privileged: true # only sandboxes need this
    ports: ["127.0.0.1:7400-7401:7400-7401"]
    volumes: ["data:/data"]
    restart: unless-stopped
    stop_grace_period: 2m # to flush the sandboxes' writes
    healthcheck:
      test: [CMD, test, -e, /dev/shm/demo-ready]
      interval: 2s
      start_period: 10m
volumes:
  data:
    name: agentdrive
