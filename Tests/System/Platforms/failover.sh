# Sourced by scripts/test-platforms: stock buildx behind the failover proxy, against the chart's Service.

service_address=tcp://peerbuild.peerbuild.svc:1234

# Runs a block of the page on connecting, with the Service in place of its nodes.
follow_connect() { # HOST HEADING [NUMBER]
    follow "$1" deploy/kubernetes "Connect buildx" 1
    on "$1" sh -ec 'mkdir client; cd peerbuild-client; cp ca.crt ../client/ca.pem; cp tls.crt ../client/cert.pem
        cp tls.key ../client/key.pem'
    (
        run_commands() {
            on "$1" bash -exc "$(sed -E "s|tcp://build-1[^ ]*[ ,]tcp://build-2.example:1234|$service_address|
                s|^peerbuild|$peerbuild|; /buildx build/d" <<<"$2")"
        }
        follow "$1" build/connect "$2" "${3:-1}"
    )
}

failover_load() {
    load=$(mktemp -d -p "$work")
    mkdir "$load/context"
    touch "$load/builds" "$load/failed"
    cat >"$load/context/Dockerfile" <<'END'
FROM busybox AS step
ARG NAME
RUN echo begun && sleep 12 && echo $NAME >/name
FROM scratch
COPY --from=step /name /
END
}

delete_pod() { in_namespace delete pod "$1" --force --grace-period 0 && await 180 "three members" has_pods 3; }

roll_and_delete_under_load() {
    local load number name clients=()
    failover_load
    # shellcheck disable=SC2064 # $load is local
    trap "touch '$load/stop'" EXIT
    for number in 1 2 3 4; do
        start_client "load-$number" "4$number"
        follow_connect "load-$number" "Connect buildx, buildctl or peerbuild" 2
        load_client "load-$number" &
        clients+=($!)
    done
    more_builds 4
    in_namespace rollout restart statefulset/peerbuild
    in_namespace rollout status statefulset/peerbuild
    for number in 0 1 2; do delete_pod "peerbuild-$number" && more_builds 2; done
    touch "$load/stop"
    wait "${clients[@]}"
    number=$(cat "$load"/*.log | grep -c '^#[0-9]* \[failover\]' || true)
    detail "$(wc -l <"$load/builds") builds, $number failovers, $(wc -l <"$load/failed") failed"
    [ ! -s "$load/failed" ] && [ "$number" -gt 0 ]
    while read -r name; do [ "$(cat "$load/$name/name")" = "$name" ]; done <"$load/builds"
}

# Deletes the coordinator's pod during a build with the selected builder.
build_through_deletion() { # HOST NAME
    local load build
    failover_load
    load_build "$1" "$2" "$2" &
    build=$!
    await 120 "the step" grep ' begun$' "$load/$2.log"
    delete_pod "$(coordinator_pod)"
    wait $build
    grep -F '[failover]' "$load/$2.log"
    [ "$(cat "$load/$2/name")" = "$2" ]
}

coordinator_pod() {
    local pod
    for pod in peerbuild-{0,1,2}; do
        in_pod $pod peerbuild status --format json | jq -r '.builds[].home'
    done | sed -n 1p
}

proxy_in_docker() {
    start_docker desktop 45 2
    on desktop ip route add 10.96.0.0/16 via "$(host_address kube)"
    on desktop sh -c 'printf "nameserver 10.96.0.10\nsearch cluster.local\noptions ndots:5\n" >/etc/resolv.conf'
    follow_connect desktop "Without the program"
    build_through_deletion desktop driver
}

proxy_as_sidecar() {
    on desktop sh -c 'docker run -d --name sidecar --network host --user 1000 --cap-drop all \
        -e PEERBUILD_TLSCACERT_DATA="$(base64 -w0 client/ca.pem)" -e PEERBUILD_TLSCERT_DATA="$(base64 -w0 client/cert.pem)" \
        -e PEERBUILD_TLSKEY_DATA="$(base64 -w0 client/key.pem)" \
        registry.example/peerbuild:VERSION connect --listen tcp://127.0.0.1:1234 "$0"' $service_address
    on desktop docker buildx create --use --name sidecar --driver remote tcp://127.0.0.1:1234
    build_through_deletion desktop sidecar
    on desktop docker stop sidecar
    [ "$(on desktop docker wait sidecar)" = 0 ]
}

compose_through_deletion() {
    local load build
    failover_load
    on desktop rm -r client
    follow_connect desktop "Connect buildx, buildctl or peerbuild" 2
    echo 'services: {app: {image: app, build: {context: context, target: step, args: {NAME: compose}}}}' >"$load/compose.yaml"
    on desktop timeout 300 docker compose --progress plain --file "$load/compose.yaml" --project-name p build >"$load/log" 2>&1 &
    build=$!
    await 120 "the step" grep ' begun$' "$load/log"
    delete_pod "$(coordinator_pod)"
    wait $build
    grep -F 'failover]' "$load/log"
    [ "$(on desktop docker run --rm app cat /name)" = compose ]
    on desktop "$peerbuild" connect --stop
}

test_kubernetes_failover() {
    ensure_kubernetes
    scenario "Kubernetes: install the chart for the failover proxy" install_chart "Deploy on Kubernetes"
    [ "$outcome" = ok ] || return 0
    scenario "Kubernetes: a rollout and forced deletions fail no build behind the proxy" roll_and_delete_under_load
    scenario "Docker: the proxy under buildx's docker-container driver survives a deleted pod" proxy_in_docker
    scenario "Docker: the proxy as an unprivileged sidecar survives a deleted pod" proxy_as_sidecar
    scenario "Docker: Compose behind the proxy survives a deleted pod, and loads its image" compose_through_deletion
}
