# Sourced by the demo, benchmarks and soak scenarios: starts nodes on loopback in a temporary directory, and cleans up.
# Provides $peerbuild, $work, start_cluster, restart_node, stop_cluster, address, wait_for_members and run_bundle.
# $NODE_OPTIONS holds extra options for each node, in which {index} stands for its number. $NODE_IP replaces loopback.
# With $NODE_USER, nodes run rootless as that user. This leaves cgroups behind, so it is for virtual machines.

# The machine's own node may have a configuration file.
export PEERBUILD_CONFIG=${PEERBUILD_CONFIG:-}

work=
nodes=()
pids=()
ports=()

fail() {
    echo "${0##*/}: $*" >&2
    exit 1
}

check() { if "${@:2}"; then echo "ok: $1"; else fail "FAILED: $1"; fi; } # TEXT CONDITION...

# wait_until SECONDS WHAT CONDITION...
wait_until() {
    local deadline=$((SECONDS + $1))
    until "${@:3}"; do
        [ $SECONDS -lt $deadline ] || fail "waited $1 s for $2"
        sleep "${POLL_SECONDS:-0.2}"
    done
}

need_root() {
    [ "$(id -u)" = 0 ] || fail "run as root: nodes mount overlays and start containers"
}

# Builds the executable in release mode, or takes the one that $PEERBUILD_BINARY names.
build_release() {
    peerbuild=$(realpath -ms "${PEERBUILD_BINARY:-.build/release/peerbuild}")
    if [ -z "${PEERBUILD_BINARY:-}" ]; then
        swift build -c release -j "$(scripts/lib/jobs)" --product peerbuild >&2
    fi
    [ -x "$peerbuild" ] || fail "there is no executable $peerbuild"
}

# Like build_release, but never compiles for release: uses a release build that is up to date, or else the debug build of the tests.
build_any() {
    local release=.build/release/peerbuild
    if [ -n "${PEERBUILD_BINARY:-}" ]; then
        peerbuild=$PEERBUILD_BINARY
    elif [ -x $release ] && [ -z "$(find Package.swift Sources -newer $release -print -quit)" ]; then
        peerbuild=$PWD/$release
    else
        # In the same environment as for the tests, SwiftPM compiles its plugins only once.
        env -u PEERBUILD_CONFIG scripts/lib/build-debug --product peerbuild >&2
        peerbuild=$PWD/.build/debug/peerbuild
    fi
    [ -x "$peerbuild" ] || fail "there is no executable $peerbuild"
}

# need_program VARIABLE NAME PACKAGE: exports the path of the executable that VARIABLE names, of conda-forge's, or of this machine's.
need_program() {
    local prefix=$PWD/.build/$3 path
    if [ -z "${!1:-}" ] && [ ! -x "$prefix/bin/$2" ] && command -v micromamba >/dev/null; then
        micromamba create -y -q -p "$prefix" -c conda-forge "$3" >/dev/null || true
    fi
    path=$(PATH=$prefix/bin:$PATH:/usr/libexec/docker/cli-plugins command -v "${!1:-$2}") ||
        fail "found no $2; install it or micromamba, or set $1"
    export "$1=$(realpath "$path")"
}

# Sets $buildx.
need_buildx() {
    need_program PEERBUILD_TEST_BUILDX docker-buildx docker-buildx
    buildx=$PEERBUILD_TEST_BUILDX
}

# Puts prometheus and promtool into the PATH. Debian's package is only unpacked, because it would start a service.
need_prometheus() {
    local directory=$PWD/.build/prometheus
    PATH=$directory/usr/bin:$PATH
    if command -v promtool >/dev/null; then return; fi
    mkdir -p "$directory"
    (
        cd "$directory" && { apt-get -qq download prometheus || { apt-get -qq update && apt-get -qq download prometheus; }; } &&
            dpkg -x prometheus_*.deb unpacked && mv unpacked/usr .
    ) 2>"$directory/log" || fail "cannot download Debian's package prometheus ($(tail -n 1 "$directory/log")); install promtool"
}

# Creates a working directory, which is removed on every exit of the script.
make_work() {
    work=$(mktemp -d "${TMPDIR:-/var/tmp}/peerbuild-XXXXXX")
    trap 'end_work $?' EXIT
    trap 'exit 130' INT
    trap 'exit 143' TERM
    # The upper layer of an overlay cannot be on another overlay, such as a container's root file system.
    if [ "$(stat -f -c %T "$work")" = overlayfs ]; then mount -t tmpfs tmpfs "$work"; fi
}

end_work() {
    trap - EXIT INT TERM
    if [ "$1" != 0 ]; then
        for node in "${nodes[@]}"; do
            echo "--- last lines of node $node" >&2
            tail -n 15 "$work/$node.log" >&2 || true
        done
    fi
    stop_cluster
    # The script's own cleanup.
    if declare -F after_cluster >/dev/null; then after_cluster; fi
    # Unmount the deepest first. A killed node may have left mounts behind.
    awk -v root="$work" 'index($5, root) == 1 { print length($5), $5 }' /proc/self/mountinfo | sort -rn |
        cut -d' ' -f2 | while read -r path; do umount -l "$path" 2>/dev/null || true; done
    rm -rf "$work"
    exit "$1"
}

# Prints a loopback port that is free for TCP and UDP.
free_port() {
    local port
    while :; do
        port=$((20000 + RANDOM % 12000))
        if [ -z "$(ss -Htuln "sport = :$port")" ]; then
            echo "$port"
            return
        fi
    done
}

address() { echo "unix://$work/$1.sock"; }

# start_cluster SLOTS NAME...: nodes with one key, and the default slots if SLOTS is empty; the first is the seed of the others.
start_cluster() {
    local name
    node_slots=$1 first_node=${#nodes[@]}
    shift
    (umask 077 && "$peerbuild" keygen >"$work/key")
    for name in "$@"; do
        nodes+=("$name")
        ports[${#nodes[@]} - 1]=$(free_port)
        : >"$work/$name.log"
        start_node $((${#nodes[@]} - 1))
    done
    wait_for_members "$@"
}

# exec_as_node COMMAND...: replaces the shell with COMMAND. As $NODE_USER, it gets a cgroup like that of systemd's Delegate=yes.
exec_as_node() {
    [ -n "${NODE_USER:-}" ] || exec "$@"
    local cgroup=/sys/fs/cgroup/peerbuild-$BASHPID
    mkdir $cgroup
    echo $BASHPID >$cgroup/cgroup.procs
    chown "$NODE_USER:" "$work" "$work/key" $cgroup $cgroup/cgroup.{procs,subtree_control,threads}
    exec setpriv --reuid "$NODE_USER" --regid "$(id -g "$NODE_USER")" --init-groups "$@"
}

# start_node INDEX: starts that entry of $nodes, and returns when it listens for clients.
start_node() {
    local name=${nodes[$1]} ip=${NODE_IP:-127.0.0.1} options=${NODE_OPTIONS:-} deadline=$((SECONDS + 300)) seed=
    # The first node needs a seed only when it restarts.
    if [ "$1" != "$first_node" ]; then
        seed=$ip:${ports[first_node]}
    elif [ ${#nodes[@]} -gt $(($1 + 1)) ]; then
        seed=$ip:${ports[$1 + 1]}
    fi
    exec_as_node "$peerbuild" node --name "$name" --root "$work/$name" --addr "$(address "$name")" --bind "$ip:${ports[$1]}" \
        ${seed:+--join "$seed"} --cluster-key-file "$work/key" ${node_slots:+--slots "$node_slots"} ${options//'{index}'/$1} \
        >>"$work/$name.log" 2>&1 &
    pids[$1]=$!
    until [ -S "$work/$name.sock" ]; do
        kill -0 "${pids[$1]}" 2>/dev/null || fail "node $name did not start"
        [ $SECONDS -lt $deadline ] || fail "node $name does not listen after 300 s"
        sleep "${POLL_SECONDS:-0.05}"
    done
}

# restart_node INDEX [empty]: stops the node with SIGTERM and starts it again. `empty` deletes its root directory.
restart_node() {
    kill -TERM "${pids[$1]}"
    wait_until 300 "node ${nodes[$1]} to stop" test ! -e "/proc/${pids[$1]}"
    wait "${pids[$1]}" || fail "node ${nodes[$1]} ended with $?"
    if [ -n "${2:-}" ]; then rm -rf "${work:?}/${nodes[$1]}"; fi
    start_node "$1"
    wait_for_members "${nodes[@]}"
}

alive() { "$peerbuild" status -H "$(address "$1")" --format json | jq '[.members[] | select(.state == "alive")] | length'; }

# Waits until each named node sees as many live members as there are names.
wait_for_members() {
    local name deadline=$((SECONDS + 30))
    for name in "$@"; do
        until [ "$(alive "$name" 2>/dev/null)" = $# ]; do
            [ $SECONDS -lt $deadline ] || fail "node $name sees $(alive "$name") alive members after 30 s, not $#"
            sleep "${POLL_SECONDS:-0.1}"
        done
    done
}

has_cache_map() { [ "$("$peerbuild" status -H "$(address "$1")" --format json | jq .gossip.cacheMap.digestsBehind)" = 0 ]; }
wait_for_cache_maps() {
    local name
    for name in "${nodes[@]}"; do wait_until 60 "node $name to learn the others' results" has_cache_map "$name"; done
}

# Prints the placement constraint that selects one node.
node_constraint() { echo "org.mobyproject.buildkit.worker.hostname=$1"; }

# executors NODE [BUILD]: prints the node of each RUN step that was not cached, for that build or the node's last.
executors() {
    "$peerbuild" explain -H "$(address "$1")" --format json "${@:2}" |
        jq -r '[.vertices[] | select((.name | test("RUN")) and (.outcome | test("^cached") | not)).node] | join(" ")'
}

stop_cluster() {
    local pid deadline=$((SECONDS + 15))
    for pid in "${pids[@]}"; do kill -TERM "$pid" 2>/dev/null || true; done
    for pid in "${pids[@]}"; do
        while kill -0 "$pid" 2>/dev/null && [ $SECONDS -lt $deadline ]; do sleep "${POLL_SECONDS:-0.05}"; done
        kill -KILL "$pid" 2>/dev/null || true
        wait "$pid" 2>/dev/null || true
    done
    pids=()
    nodes=()
}

# add_programs FILE...: copies files into the tree $root, at their own paths, with the libraries that they load.
add_programs() {
    { printf '%s\n' "$@"; ldd "$@" 2>/dev/null | grep -oP '(=> |^\s+)\K/\S+(?= \()' || true; } | sort -u |
        xargs -d '\n' cp -L --parents -t "$root"
}

# unpack_image ARCHIVE DIR: the layers of an OCI archive as DIR/rootfs, its config as DIR/image.json.
unpack_image() {
    local layout=$2/layout manifest digest
    mkdir -p "$layout" "$2/rootfs"
    tar -xf "$1" -C "$layout"
    blob() { echo "$layout/blobs/${1/://}"; }
    manifest=$(blob "$(jq -r '.manifests[0].digest' "$layout/index.json")")
    # The manifest may be wrapped in an index with one platform.
    if jq -e .manifests "$manifest" >/dev/null; then
        manifest=$(blob "$(jq -r '.manifests[0].digest' "$manifest")")
    fi
    cp "$(blob "$(jq -r .config.digest "$manifest")")" "$2/image.json"
    for digest in $(jq -r '.layers[].digest' "$manifest"); do
        # tar detects the compression. These images have no whiteouts.
        tar -xf "$(blob "$digest")" -C "$2/rootfs"
        if find "$2/rootfs" -name '.wh.*' | grep -q .; then fail "layer $digest deletes files; use umoci to unpack it"; fi
    done
}

# make_bundle DIR: writes a minimal OCI config for DIR/rootfs, with the image's command.
make_bundle() {
    local bundle=$1
    jq -n --slurpfile image "$bundle/image.json" '
        ($image[0].config // {}) as $c
        | (["PID", "IPC", "UTS", "mount"] | map({type: (ascii_downcase)})) as $namespaces
        | { ociVersion: "1.0.2", root: {path: "rootfs"}, hostname: "hello",
            process: {
                user: {uid: 0, gid: 0}, cwd: (if ($c.WorkingDir // "") == "" then "/" else $c.WorkingDir end),
                env: ($c.Env // []), noNewPrivileges: true,
                args: (($c.Entrypoint // []) + ($c.Cmd // [])) },
            mounts: [
                {destination: "/proc", type: "proc", source: "proc"},
                {destination: "/dev", type: "tmpfs", source: "tmpfs", options: ["nosuid", "mode=755"]} ],
            linux: {namespaces: $namespaces} }' >"$bundle/config.json"
}

# Runs a bundle with crun. crun 1.8 refuses a machine with cgroup v1 beside a v2 hierarchy that has
# controllers, so the v2 hierarchy is unmounted in a private mount namespace.
run_bundle() {
    unshare --mount --propagation private sh -c '
        if grep -qs . /sys/fs/cgroup/unified/cgroup.controllers; then umount -l /sys/fs/cgroup/unified; fi
        exec crun --root "$1/state" run --bundle "$1" "$2"' sh "$1" "peerbuild-$$-${2:-0}"
}
