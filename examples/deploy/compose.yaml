# Three nodes on one machine. See docs/how-to/deploy/docker-swarm-nomad.md.
name: peerbuild

x-node: &node
  image: ${PEERBUILD_IMAGE:-registry.example/peerbuild:VERSION}
  command: [node, --join=a:7946, --join=b:7946, --cluster-key-file=/run/secrets/key]
  privileged: true
  init: true
  restart: unless-stopped
  # A node drains for 60 s at most.
  stop_grace_period: 90s
  secrets: [key]
  healthcheck:
    test: [CMD, buildctl, debug, workers]
    interval: 5s

services:
  a: {<<: *node, hostname: a, volumes: ["root-a:/var/lib/peerbuild"]}
  b: {<<: *node, hostname: b, volumes: ["root-b:/var/lib/peerbuild"]}
  c: {<<: *node, hostname: c, volumes: ["root-c:/var/lib/peerbuild"]}

volumes: {root-a: {}, root-b: {}, root-c: {}}

secrets:
  key: {file: ./key}
