# Sourced by scripts/test-platforms: Docker, Compose, Swarm and Nomad.

start_docker() { # NAME NUMBER [CGROUP_VERSION]
    start_host "$@"
    printf 'version = 2\ndisabled_plugins = ["io.containerd.grpc.v1.cri", "io.containerd.internal.v1.opt"]\n' \
        >"$work/containerd.toml"
    # Docker sets its FORWARD DROP policy only if it has to turn forwarding on, as on a fresh machine.
    on "$1" sysctl -qw net.ipv4.ip_forward=0
    daemon "$1" containerd --config "$work/containerd.toml"
    await 120 "containerd on $1" on "$1" test -S /run/containerd/containerd.sock
    daemon "$1" dockerd --containerd /run/containerd/containerd.sock \
        --add-runtime "bounded=$repository/Tests/System/Platforms/runc-bounded" --default-runtime bounded
    await 200 "Docker on $1" on "$1" docker version
}

drops_forwarded_packets() { on "$1" iptables -S FORWARD | grep -x -- '-P FORWARD DROP'; }

# Builds the example with the selected builder, and runs it.
build_example() { # HOST
    follow "$1" deploy/docker-swarm-nomad "Build an image"
    on "$1" docker run --rm hello | grep 'equal nodes built together'
    on "$1" docker rmi hello
}

# The builds below run only a step that needs the network.
network_context() {
    mkdir -p "$work/network"
    printf 'FROM busybox\nRUN wget -qO- http://www.example | grep reachable\n' >"$work/network/Dockerfile"
    echo "$work/network"
}

node_in_docker() { # CGROUP_VERSION
    start_docker "v$1" "1$1" "$1"
    [ "$(on "v$1" docker info --format '{{.CgroupVersion}}')" = "$1" ]
    follow "v$1" deploy/docker-swarm-nomad "Run a node in Docker"
    build_example "v$1"
    drops_forwarded_packets "v$1"
}

node_on_host_network() { # HOST
    on "$1" docker rm --force peerbuild
    on "$1" docker run -d --privileged --network host --name peerbuild registry.example/peerbuild:VERSION node
    await 60 "the node" has_members 1 on "$1" docker exec peerbuild
    on "$1" docker buildx build --output type=cacheonly "$(network_context)"
    on "$1" docker stop peerbuild
    drops_forwarded_packets "$1"
}

build_beside_docker() { # HOST
    on "$1" timeout 300 "$peerbuild" build "$(network_context)"
    drops_forwarded_packets "$1"
}

load_missing_layers() { # HOST
    local text
    mkdir "$work/load"
    printf 'FROM busybox\nCOPY changed /\n' >"$work/load/Dockerfile"
    for text in first second; do
        echo $text >"$work/load/changed"
        on "$1" timeout 300 "$peerbuild" build --progress plain --load -t loaded "$work/load" 2>&1 | tee "$work/progress"
        [ "$(on "$1" docker run --rm loaded cat /changed)" = $text ]
    done
    grep 'skipping layers that Docker has' "$work/progress" && ! grep 'sending all layers' "$work/progress"
}

test_docker() {
    local version
    for version in 1 2; do
        if [ $version = 1 ] && [ -z "$(v1_hierarchies)" ]; then
            skip "Docker on cgroup v1" "this machine has only cgroup v2"
            continue
        fi
        scenario "Docker on cgroup v$version: the image builds the example" node_in_docker $version
    done
    scenario "Docker's FORWARD DROP: steps of a container on the host's network have a network" node_on_host_network v2
    scenario "Docker's FORWARD DROP: steps of peerbuild build on the host have a network" build_beside_docker v2
    scenario "Docker: --load sends only the layers that the engine lacks" load_missing_layers v2
    scenario "Docker: IMAGE build DIR uses the mounted configuration, and keeps its cache on a volume" one_shot v2
    scenario "Docker: buildctl-daemonless.sh builds, and exits with the build's status" daemonless v2
    scenario "Docker: buildkitd runs in a read-only container with BuildKit's volumes" read_only_job v2
    scenario "Docker: a job finds what BuildKit's image has" buildkit_job v2 VERSION --privileged
    scenario "Docker: a job finds what BuildKit's rootless image has" buildkit_job v2 VERSION-rootless \
        --security-opt seccomp=unconfined --security-opt apparmor=unconfined -e BUILDKITD_FLAGS=--oci-worker-no-process-sandbox
}

compose_cluster() {
    start_docker compose 13
    follow compose deploy/docker-swarm-nomad "Run three nodes with Compose"
    await 60 "three members" has_members 3 on compose docker exec peerbuild-c-1
    build_example compose
}

other_builder() { # HEADING
    follow compose deploy/docker-swarm-nomad "$1"
    build_example compose
}

test_compose() {
    scenario "Compose: three nodes build the example" compose_cluster
    scenario "Docker: buildx's docker-container driver" other_builder "Let buildx start the node"
    scenario "Docker: the rootless image" other_builder "Run without privileges"
}

swarm_cluster() {
    local root=$work/docker-cli host
    # Docker Hub's docker:cli, made of busybox and Debian's client.
    mkdir "$root"
    add_programs "$(command -v docker)"
    mkdir -p "$root/usr/bin"
    ln -s "$(command -v docker)" "$root/usr/bin/docker"
    umoci insert --image "$work/busybox:latest" --tag cli "$root" /
    push_image "$work/busybox:cli" library/docker:cli
    start_docker build-1 21
    start_docker build-2 22 2
    on build-1 docker swarm init --advertise-addr "$(host_address build-1)"
    on build-2 docker swarm join --token "$(on build-1 docker swarm join-token -q worker)" "$(host_address build-1):2377"
    # The client is on build-1, and connects to the other machine.
    on build-1 sh -c "echo $(host_address build-2) build.example >>/etc/hosts"
    follow build-1 deploy/docker-swarm-nomad "Deploy on Docker Swarm"
    for host in build-1 build-2; do await 300 "two members on $host" has_members 2 on $host docker exec peerbuild-node; done
    follow build-1 deploy/docker-swarm-nomad "Connect buildx to Swarm or Nomad"
    build_example build-1
}

# The second build must find every result, although both nodes were replaced.
rebuild_is_cached() { # HOST
    on "$1" docker buildx build --progress plain --output "$work/rebuilt" examples/hello 2>&1 | tee "$work/progress"
    rm -rf "$work/rebuilt"
    [ "$(grep -c ' CACHED$' "$work/progress")" -gt 0 ] && ! grep -E '^#[0-9]+ [0-9.]+ reachable' "$work/progress"
}

node_container() { on "$1" docker ps -q --filter name=peerbuild-node; }
node_was_replaced() { [ "$(node_container "$1")" != "$2" ] && has_members 2 on "$1" docker exec peerbuild-node; }

swarm_update() {
    local first second
    first=$(node_container build-1) second=$(node_container build-2)
    follow build-1 deploy/docker-swarm-nomad "Restart or upgrade on Swarm"
    await 120 "a new node on build-1" node_was_replaced build-1 "$first"
    await 120 "a new node on build-2" node_was_replaced build-2 "$second"
    rebuild_is_cached build-1
}

test_swarm() {
    scenario "Swarm: two machines build the example over the published TLS port" swarm_cluster
    scenario "Swarm: a rolling restart keeps the cache" swarm_update
}

start_nomad() { # NAME NUMBER IS_SERVER
    start_docker "$1" "$2"
    cat >"$work/$1.hcl" <<END
data_dir = "/var/lib/nomad"
disable_update_check = true
advertise {
  http = "$subnet.$2"
  rpc  = "$subnet.$2"
  serf = "$subnet.$2"
}
server {
  enabled          = $3
  bootstrap_expect = 1
}
client {
  enabled           = true
  servers           = ["$subnet.31"]
  network_interface = "eth0"
  cpu_total_compute = 4000
  # These would wait for the metadata services of clouds.
  options = { "fingerprint.denylist" = "env_aws,env_gce,env_azure,env_digitalocean" }
}
END
    # shellcheck disable=SC2016 # Markdown
    sed -n '/^## Deploy on Nomad/,/^```$/p' "$repository/docs/how-to/deploy/docker-swarm-nomad.md" |
        sed '1,/^```hcl/d; $d' >>"$work/$1.hcl"
    daemon "$1" nomad agent -config "$work/$1.hcl"
}

has_nomad_clients() { [ "$(on nomad-1 nomad node status -json | jq '[.[] | select(.Drivers.docker.Healthy)] | length')" = 2 ]; }
in_nomad_task() { on "$1" docker exec "$(on "$1" docker ps -q --filter name=node-)" "${@:2}"; }

nomad_cluster() {
    start_nomad nomad-1 31 true
    start_nomad nomad-2 32 false
    await 180 "two Nomad clients" has_nomad_clients
    on nomad-1 sh -c "echo $(host_address nomad-2) build.example >>/etc/hosts"
    follow nomad-1 deploy/docker-swarm-nomad "Deploy on Nomad"
    await 300 "two members" has_members 2 in_nomad_task nomad-2
    follow nomad-1 deploy/docker-swarm-nomad "Connect buildx to Swarm or Nomad"
    build_example nomad-1
}

test_nomad() { scenario "Nomad: two machines build the example over TLS" nomad_cluster; }
