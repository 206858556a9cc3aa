# A node on each machine of a swarm:
#   docker run --rm "$PEERBUILD_IMAGE" keygen | docker secret create peerbuild-key -
#   docker stack deploy --compose-file swarm.yaml peerbuild
#   docker buildx create --use --driver remote docker-container://peerbuild-node
# Swarm cannot run privileged containers. So each task starts the node through its machine's Docker, and passes signals on.
# The node advertises its address in the overlay network; that of its default route holds on one machine only.
# The machines have to be able to pull the image without the swarm's login.
version: "3.9"

services:
  starter:
    image: docker:cli
    environment:
      IMAGE: ${PEERBUILD_IMAGE:-registry.example/peerbuild:0.1.0}
      PEERBUILD_NODE_NAME: "{{.Node.Hostname}}"
    entrypoint: [sh, -ec]
    command:
      - |
        docker rm --force peerbuild-node 2>/dev/null || true
        export PEERBUILD_CLUSTER_KEY="$$(cat /run/secrets/peerbuild-key)"
        exec docker run --rm --init --privileged --name peerbuild-node --network peerbuild --network-alias peers \
          --volume peerbuild:/var/lib/peerbuild --env PEERBUILD_CLUSTER_KEY --env PEERBUILD_NODE_NAME \
          --entrypoint sh "$$IMAGE" -c 'exec peerbuild-entrypoint node --join peers:7946 --advertise "$$(hostname -i):7946"'
    networks: [peerbuild]
    secrets: [peerbuild-key]
    volumes: ["/var/run/docker.sock:/var/run/docker.sock"]
    stop_grace_period: 90s
    deploy:
      mode: global
      update_config: {parallelism: 1, delay: 10s}

networks:
  peerbuild: {name: peerbuild, driver: overlay, attachable: true}

secrets:
  peerbuild-key: {external: true}
