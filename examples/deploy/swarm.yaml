# A node on every machine of a swarm. See docs/how-to/deploy/docker-swarm-nomad.md.
# Swarm cannot run privileged containers, so each task starts the node through its machine's Docker and forwards signals to it.
version: "3.9"

services:
  starter:
    image: docker:cli
    environment:
      IMAGE: ${PEERBUILD_IMAGE:-registry.example/peerbuild:VERSION}
      PEERBUILD_NODE_NAME: "{{.Node.Hostname}}"
    entrypoint: [sh, -ec]
    # Port 7946 is Swarm's own. The node advertises its address in the overlay network, because the address of its default
    # route is valid only on its own machine.
    command:
      - |
        docker rm --force peerbuild-node 2>/dev/null || true
        docker create --rm --privileged --name peerbuild-node --network peerbuild --network-alias peers \
          --publish 1234:1234 --volume peerbuild:/var/lib/peerbuild --env PEERBUILD_NODE_NAME \
          --entrypoint sh "$$IMAGE" -c 'exec peerbuild-entrypoint node \
            --bind 0.0.0.0:7947 --advertise "$$(hostname -i):7947" --join peers:7947 --cluster-key-file /run/secrets/key \
            --addr unix:///run/peerbuild/peerbuild.sock --addr tcp://0.0.0.0:1234 \
            --tlscacert /run/secrets/ca.crt --tlscert /run/secrets/tls.crt --tlskey /run/secrets/tls.key'
        docker cp /run/secrets peerbuild-node:/run
        exec docker start --attach peerbuild-node
    networks: [peerbuild]
    secrets:
      - {source: peerbuild-key, target: key, mode: 0400}
      - {source: peerbuild-ca.crt, target: ca.crt}
      - {source: peerbuild-tls.crt, target: tls.crt}
      - {source: peerbuild-tls.key, target: tls.key, mode: 0400}
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
    # A node drains for at most 60 s.
    stop_grace_period: 90s
    deploy:
      mode: global
      update_config: {parallelism: 1, delay: 10s}

networks:
  peerbuild: {name: peerbuild, driver: overlay, attachable: true}

secrets:
  peerbuild-key: {external: true}
  peerbuild-ca.crt: {external: true}
  peerbuild-tls.crt: {external: true}
  peerbuild-tls.key: {external: true}
