# Sourced by rolling-restart and upgrade after scripts/lib/cluster.sh: three nodes under a load of builds over TLS.
# The caller must have its own network namespace. $clients lists the executables that submit builds, one at a time each.

loads=()
after_cluster() { touch "$work/stop" && wait; }

# Starts the nodes a, b and c, and changes to the working directory.
start_nodes() {
    local index tls=$work/peerbuild-ca/node
    scripts/make-base-image "$work/base" >/dev/null
    cd "$work" || exit
    mkdir context first again
    : >built
    # The random bytes show whether a step has run again.
    cat >context/Dockerfile <<'END'
ARG RIGHT=with-mount
FROM busybox AS base
ARG NUMBER
RUN echo $NUMBER >/number && head -c 200000 /dev/urandom >/base
FROM base AS left
RUN sleep 0.5 && sha256sum base number >/left.sum && cat /proc/sys/kernel/random/uuid >/left
FROM base AS without-mount
RUN sha256sum base number >/right.sum && cat /proc/sys/kernel/random/uuid >/right
FROM base AS with-mount
RUN --mount=type=cache,target=/cache sleep 0.5 && cp base /cache/$NUMBER && cmp base /cache/$NUMBER && \
    sha256sum base number >/right.sum && cat /proc/sys/kernel/random/uuid >/right
FROM $RIGHT AS right
FROM scratch
COPY --from=left /left* /number /base /
COPY --from=right /right* /
END
    { "$peerbuild" cert init 127.0.0.1 && "$peerbuild" cert issue --name tester --role admin --out client; } >cert.log 2>&1 ||
        fail "$(cat cert.log)"
    NODE_OPTIONS+=" --addr tcp://127.0.0.1:123{index} --tlscacert $tls/ca.pem --tlscert $tls/cert.pem --tlskey $tls/key.pem"
    start_cluster 2 a b c
    export DOCKER_CONFIG=$work/docker
    for index in 0 1 2; do
        "$buildx" create --name "node$index" --driver remote "tcp://127.0.0.1:123$index" \
            --driver-opt "cacert=$work/client/ca.pem,cert=$work/client/cert.pem,key=$work/client/key.pem" >/dev/null
    done
}

# build CLIENT INDEX DIRECTORY/NUMBER [FLAG...]: builds at the node of that index, and exports the files to that path.
build() {
    local command=("$1" build -H "$(printf 'tcp://127.0.0.1:123%s\n' "$2" $((($2 + 1) % 3)) $((($2 + 2) % 3)) | paste -sd,)"
        --tlscacert client/ca.pem --tlscert client/cert.pem --tlskey client/key.pem)
    # buildx has no failover, so the lock keeps it from a node that restarts, as a load balancer would.
    if [ "$1" = "$buildx" ]; then command=(flock --no-fork --shared "node$2.lock" "$1" build --builder "node$2"); fi
    timeout --foreground 300 "${command[@]}" --progress plain --build-arg "NUMBER=${3#*/}" -o "$3" "${@:4}" \
        --build-context "busybox=oci-layout://$work/base:latest" context >"$3.log" 2>&1 ||
        fail "build $3 of $1 at node ${nodes[$2]} failed: $(tail -n 8 "$3.log")"
}

# verify DIRECTORY/NUMBER: both branches must have read the files that the result has.
verify() { (cd "$1" && grep -qx "${1#*/}" number && sha256sum --quiet -c left.sum right.sum) || fail "build $1 has wrong files"; }

# Starts the clients. Each submits distinct builds, to the nodes in turn.
begin_load() {
    local client turn
    for client in "${!clients[@]}"; do
        for ((turn = 0; ; turn++)); do
            [ ! -e stop ] || break
            build "${clients[client]}" $(((client + turn) % 3)) "first/$client-$turn"
            verify "first/$client-$turn"
            echo "$client-$turn" >>built
        done &
        loads+=($!)
    done
}

has_built() { # COUNT
    local pid
    for pid in "${loads[@]}"; do kill -0 "$pid" 2>/dev/null || fail "a client has failed"; done
    [ "$(wc -l <built)" -ge "$1" ]
}
wait_for_builds() { wait_until 600 "$1 more builds" has_built $(($(wc -l <built) + $1)); }

# restart_under_load INDEX [empty]
restart_under_load() {
    {
        flock --timeout 300 9 || fail "buildx still uses node ${nodes[$1]} after 300 s"
        restart_node "$@"
        # The node has inherited the descriptor.
        flock --unlock 9
    } 9>"node$1.lock"
}

# Stops the clients, and repeats each build in `built`, whose lines are NUMBER [FLAG].
end_load() {
    local pid number flag count=0 lost=0
    touch stop
    for pid in "${loads[@]}"; do wait "$pid" || fail "a client has failed"; done
    wait_for_cache_maps
    while read -ru 8 number flag; do
        build "$peerbuild" $((count++ % 3)) "again/$number" ${flag:+"$flag"}
        diff -rq {first,again}/"$number" >&2 || lost=$((lost + 1))
    done 8<built
    grep -h 'is not drained' ./?.log >&2 || true
    check "$count builds gave correct files, and $lost of their results were lost" test $lost = 0
}
