# Sourced by scripts/test-platforms: the scenarios on Kubernetes.

in_namespace() { kube --namespace peerbuild "$@"; }
in_pod() { in_namespace exec "$1" -- "${@:2}"; }
pod_count() { [ "$(in_namespace get pods --no-headers "${@:2}" | wc -l)" = "$1" ]; } # COUNT [FLAG...]
has_pods() { pod_count "$1" && has_members "$1" in_pod peerbuild-0; }

ensure_kubernetes() { [ -d "$work/hosts/kube" ] || scenario "Kubernetes: start the cluster" start_kubernetes; }

# Removes what the previous scenarios have installed.
reset_kubernetes() {
    stop_hosts network kube
    in_namespace delete statefulsets,daemonsets,deployments --all --wait=false
    in_namespace delete pods --all --grace-period 1 --wait=false
    kube delete namespace peerbuild --ignore-not-found --timeout 300s
    reset_volumes
    start_client client 3
}

build_through_service() {
    follow client deploy/kubernetes "Connect buildx" 1
    follow client deploy/kubernetes "Connect buildx" 2
    follow client deploy/kubernetes "Build an image"
    grep reachable "$work/hosts/client/home/hello/facts/network"
}

install_chart() { # HEADING
    reset_kubernetes
    follow client deploy/kubernetes "$1"
    await 60 "three members" has_pods 3
}

# What a new user does: the page's first command, then those for a workstation.
quick_start() {
    local began
    reset_kubernetes
    start_client laptop 5
    began=$SECONDS
    follow laptop deploy/kubernetes "Deploy on Kubernetes"
    follow laptop deploy/kubernetes "Connect buildx" 1
    follow laptop deploy/kubernetes "Connect buildx" 3
    follow laptop deploy/kubernetes "Build an image"
    detail "$((SECONDS - began)) s"
    [ $((SECONDS - began)) -le 300 ]
    grep reachable "$work/hosts/laptop/home/hello/facts/network"
    has_pods 3
}

# From the start of the last container until each node has logged that the two others have joined.
check_formation() {
    local pod pods started formed
    pods=$(in_namespace get pods -o name)
    started=$(for pod in $pods; do in_namespace logs --timestamps "$pod" | sed -n 1p; done | sort | tail -n 1)
    formed=$(for pod in $pods; do
        in_namespace logs --timestamps "$pod" | grep -F 'member joined' | sed -n 2p | grep .
    done | sort | tail -n 1)
    formed=$(($(date -d "${formed%% *}" +%s%3N) - $(date -d "${started%% *}" +%s%3N)))
    detail "$formed ms after the last pod's start"
    [ $formed -le 5000 ]
}

# The commands that helm prints, of which the last one selects the builder behind a port-forward.
follow_notes() {
    start_client workstation 4
    run_commands workstation "$(on workstation helm --namespace peerbuild get notes peerbuild | sed -n 's/^    //p')"
    on workstation docker buildx build --builder peerbuild --output type=cacheonly examples/hello
    on workstation docker buildx build --output type=cacheonly examples/hello
    # The port refuses a client without a certificate.
    on workstation docker buildx create --name anonymous --driver remote \
        --driver-opt "cacert=$work/hosts/workstation/home/peerbuild-client/ca.crt" tcp://peerbuild.peerbuild.svc:1234
    if on workstation docker buildx build --builder anonymous examples/hello; then fail "it built without a certificate"; fi
}

secrets() { in_namespace get secrets peerbuild-{key,ca,tls,client-tls,metrics-tls} -o jsonpath='{.items[*].data}' | sha256sum; }

change_settings() {
    local before
    before=$(secrets)
    follow client deploy/kubernetes "Change settings"
    [ "$(secrets)" = "$before" ]
    await 60 "three members" has_pods 3
    in_pod peerbuild-0 peerbuild status --format json | tee /dev/stderr |
        jq -e '[.members[] | select(.state == "alive")] | all(.slots == 1 and .labels.team == "platform")'
}

check_memory_limit() {
    mkdir "$work/memory"
    printf 'FROM busybox\nRUN dd if=/dev/zero of=/dev/null bs=2100M count=1\n' >"$work/memory/Dockerfile"
    if on client docker buildx build "$work/memory" 2>"$work/progress"; then fail "the step exceeded the pod's limit"; fi
    tee /dev/stderr <"$work/progress" | grep -F step-memory-total
    [ "$(in_namespace get pods -o jsonpath='{.items[*].status.containerStatuses[*].restartCount}')" = "0 0 0" ]
}

serves_certificate() { # ADDRESS FINGERPRINT
    [ "$(on kube openssl s_client -connect "$1:1234" </dev/null | openssl x509 -noout -fingerprint)" = "$2" ]
}
server_certificate() {
    in_namespace get secret peerbuild-tls -o jsonpath='{.data.tls\.crt}' | base64 -d | openssl x509 -noout -fingerprint
}
containers() { in_namespace get pods -o jsonpath='{.items[*].status.containerStatuses[*].containerID}'; }

renew_certificates() {
    local old new before address
    old=$(server_certificate) before=$(containers)
    follow client deploy/kubernetes "Renew certificates"
    new=$(server_certificate)
    [ "$new" != "$old" ]
    for address in $(in_namespace get pods -o jsonpath='{.items[*].status.podIP}'); do
        await 180 "the new certificate at $address" serves_certificate "$address" "$new"
    done
    [ "$(containers)" = "$before" ]
    follow client deploy/kubernetes "Build an image"
}

# The only step writes a random number, so a repeated build has the same result only if the step did not run again.
load_build() { # HOST NAME OUTPUT
    on "$1" timeout 600 docker buildx build --progress plain --build-arg "NAME=$2" --output "$load/$3" "$load/context" \
        >"$load/$3.log" 2>&1 || { echo "$3" >>"$load/failed" && date && tail -n 8 "$load/$3.log"; }
}

load_client() { # HOST
    local number=0
    until [ -e "$load/stop" ]; do
        number=$((number + 1))
        load_build "$1" "$1-$number" "$1-$number"
        echo "$1-$number" >>"$load/builds"
    done
}

has_builds() { [ "$(wc -l <"$load/builds")" -ge "$1" ]; }
more_builds() { await 900 "$1 more builds" has_builds $(($(wc -l <"$load/builds") + $1)); }

roll_and_scale_under_load() {
    local load number name clients=() repeated=0
    load=$(mktemp -d -p "$work")
    mkdir "$load/context"
    touch "$load/builds" "$load/failed"
    cat >"$load/context/Dockerfile" <<END
FROM busybox AS step
ARG NAME
RUN sleep 2 && cat /proc/sys/kernel/random/uuid >/random
FROM scratch
COPY --from=step /random /
END
    # The Service assigns each client address to a pod.
    # shellcheck disable=SC2064 # $load is local
    trap "touch '$load/stop'" EXIT
    for number in 1 2 3; do
        start_client "load-$number" "4$number"
        follow "load-$number" deploy/kubernetes "Connect buildx" 1
        follow "load-$number" deploy/kubernetes "Connect buildx" 2
        load_client "load-$number" &
        clients+=($!)
    done
    more_builds 12
    follow client deploy/kubernetes "Restart and scale" 1
    await 120 "three members" has_pods 3
    more_builds 12
    follow client deploy/kubernetes "Restart and scale" 2
    await 120 "nine members" has_pods 9
    more_builds 30
    follow client deploy/kubernetes "Restart and scale" 3
    await 400 "two members" has_pods 2
    more_builds 12
    await 900 "100 builds" has_builds 100
    touch "$load/stop"
    wait "${clients[@]}"
    clients=()
    for number in 1 2 3; do
        for name in $(grep "^load-$number-" "$load/builds"); do load_build "load-$number" "$name" "$name.again"; done &
        clients+=($!)
    done
    wait "${clients[@]}"
    for name in $(grep -vxFf "$load/failed" "$load/builds"); do
        cmp "$load/$name/random" "$load/$name.again/random" || repeated=$((repeated + 1))
    done
    detail "$(wc -l <"$load/builds") builds, each repeated afterwards: $(wc -l <"$load/failed") failed, $repeated steps ran again"
    [ ! -s "$load/failed" ] && [ $repeated = 0 ]
}

replicas() { in_namespace get statefulset peerbuild -o jsonpath='{.spec.replicas}'; }

# A workload without the annotation has protocol 2.
upgrade_to_another_protocol() {
    local upgrade=(on client helm --namespace peerbuild upgrade peerbuild "$chart_url" --reuse-values) refusal
    in_namespace annotate statefulset peerbuild peerbuild/protocol-
    refusal=$("${upgrade[@]}" 2>&1) && return 1
    grep 'all must stop before the upgrade' <<<"$refusal"
    in_namespace delete statefulset,daemonset --cascade=foreground \
        --selector app.kubernetes.io/name=peerbuild,app.kubernetes.io/instance=peerbuild
    "${upgrade[@]}"
    in_namespace rollout status statefulset/peerbuild
}

upgrade_after_scaling() {
    in_namespace scale statefulset peerbuild --replicas 2
    on client helm --namespace peerbuild upgrade peerbuild $chart_url --reuse-values
    [ "$(replicas)" = 2 ]
    follow client deploy/kubernetes "Restart and scale" 4
    [ "$(replicas)" = 4 ]
}

build_with_service_account() {
    follow client deploy/kubernetes "Build from a pod"
    in_namespace logs --selector app.kubernetes.io/name=peerbuild --tail -1 |
        grep -F kubernetes:peerbuild:default | grep -F succeeded
    # The same job in another namespace matches no rule.
    in_namespace get configmap peerbuild-ca -o json | jq '.metadata = {name: "peerbuild-ca"}' | kube apply -f -
    trap 'kube delete job/build configmap/peerbuild-ca --ignore-not-found' EXIT
    kube create -f "$repository/examples/deploy/ci/kubernetes-job.yaml"
    await 120 "the denial" is_denied
    in_namespace delete job build
    in_pod peerbuild-0 test ! -e /etc/peerbuild/ca
    on client helm --namespace peerbuild upgrade peerbuild $chart_url --reuse-values --set login.enabled=false
    in_namespace rollout status statefulset/peerbuild
    await 120 "three members" has_pods 3
}

is_denied() { kube logs job/build | grep -F 'no login.rule matches'; }

test_kubernetes_privileged() {
    ensure_kubernetes
    scenario "Kubernetes: from nothing to three nodes and a build over TLS in five minutes" quick_start
    [ "$outcome" = ok ] || return 0
    scenario "Kubernetes: the cluster forms within 5 s" check_formation
    scenario "Kubernetes: buildx builds the example over TLS through the Service" build_through_service
    scenario "Kubernetes: the commands that helm prints work, and only with a certificate" follow_notes
    scenario "Kubernetes: pods load renewed certificates without a restart" renew_certificates
    scenario "Kubernetes: an upgrade applies settings and keeps the secrets; slots follow the CPU limit" change_settings
    scenario "Kubernetes: a pod builds with only its service account token" build_with_service_account
    scenario "Kubernetes: a step above the pod's memory limit fails alone" check_memory_limit
    scenario "Kubernetes: roll out and scale 3 -> 9 -> 2 under load" roll_and_scale_under_load
    scenario "Kubernetes: helm upgrade after kubectl scale" upgrade_after_scaling
    scenario "Kubernetes: helm upgrade to another peer protocol" upgrade_to_another_protocol
}

build_without_privileges() {
    build_through_service
    [ "$(in_pod peerbuild-0 id -u)" = 1000 ]
    # Steps share the pod's PID namespace, but must not be able to read the node's key.
    mkdir "$work/isolation"
    printf 'FROM busybox\nRUN pidof peerbuild && ! cat /proc/*/root/run/peerbuild/key /proc/*/environ | grep -aE %s\n' \
        "'^[A-Za-z0-9+/]{43}=\$|PEERBUILD_CLUSTER_KE[Y]'" >"$work/isolation/Dockerfile"
    on client docker buildx build --output type=cacheonly "$work/isolation"
}

test_kubernetes_rootless() {
    ensure_kubernetes
    scenario "Kubernetes, rootless: helm install" install_chart "Install without privileges"
    [ "$outcome" = ok ] || return 0
    scenario "Kubernetes, rootless: buildx builds the example over TLS through the Service" build_without_privileges
    scenario "Kubernetes, rootless: roll out and scale 3 -> 9 -> 2 under load" roll_and_scale_under_load
}

is_refused() { # HOST
    ! on "$1" "$peerbuild" status --addr tcp://peerbuild.peerbuild.svc:1234 --tlscacert peerbuild-client/ca.crt \
        --tlscert peerbuild-client/tls.crt --tlskey peerbuild-client/tls.key
} 2>&1
is_revoked() { is_refused "$1" | grep -F revoked; }

restore_release() {
    local pod
    install_chart "Deploy on Kubernetes"
    follow client deploy/kubernetes "Connect buildx" 1
    in_pod peerbuild-1 peerbuild cert revoke peerbuild-client
    follow client operate/backup "Back up on Kubernetes"
    cp -r "$work/hosts/client/home"/{backup-*,peerbuild-client} "$work"
    reset_kubernetes
    cp -r "$work"/{backup-*,peerbuild-client} "$work/hosts/client/home"
    follow client operate/backup "Restore on Kubernetes" 1
    is_refused client
    for pod in 0 1 2; do in_pod peerbuild-$pod peerbuild cert revoke --list | grep -x peerbuild-client; done
    follow client operate/backup "Restore on Kubernetes" 2
    await 180 "the former CA, and the denial of its revoked client" is_revoked client
    in_pod peerbuild-2 peerbuild cert revoke --undo peerbuild-client
    follow client deploy/kubernetes "Connect buildx" 2
    follow client deploy/kubernetes "Build an image"
}

test_kubernetes_backup() {
    ensure_kubernetes
    scenario "Kubernetes: a restored release keeps its CA and its revoked identities" restore_release
}

install_and_build() { # HEADING
    reset_kubernetes
    follow client deploy/kubernetes "$1"
    build_through_service
}

test_kubernetes_daemonset() {
    ensure_kubernetes
    scenario "Kubernetes: a DaemonSet builds the example" install_and_build "Run a pod on every Kubernetes node"
}

test_kubernetes_manifests() {
    ensure_kubernetes
    scenario "Kubernetes: the plain manifests with existing secrets build the example" install_and_build "Install without Helm"
}

# The real autoscaler controller reads the nodes' metrics through Tests/System/Platforms/metrics-adapter.
start_metrics_adapter() {
    local file
    mkdir -p "$work/metrics"
    for file in ca.crt tls.crt tls.key; do
        in_namespace get secret peerbuild-metrics-tls -o go-template="{{index .data \"$file\" | base64decode}}" >"$work/metrics/$file"
    done
    on kube pkill -f Tests/System/Platforms/metrics-adapter || true
    daemon kube python3 "$repository/Tests/System/Platforms/metrics-adapter" "$work/hosts/kube/api" \
        "$work/metrics" "$(in_namespace get service peerbuild-http -o jsonpath='{.spec.clusterIP}')"
    kube apply -f - <<END
apiVersion: v1
kind: Service
metadata: {name: metrics-adapter, namespace: kube-system}
spec: {type: ExternalName, externalName: localhost}
---
apiVersion: apiregistration.k8s.io/v1
kind: APIService
metadata: {name: v1beta1.external.metrics.k8s.io}
spec:
  service: {name: metrics-adapter, namespace: kube-system, port: 6444}
  group: external.metrics.k8s.io
  version: v1beta1
  insecureSkipTLSVerify: true
  groupPriorityMinimum: 100
  versionPriority: 100
END
}

has_no_workers() { pod_count 0 --selector app.kubernetes.io/component=default; }
has_several_workers() { [ "$(replicas)" -ge 2 ]; }

scale_from_zero() {
    local began build
    # An API group without a server would block the deletion of the namespace.
    trap 'kube delete apiservice v1beta1.external.metrics.k8s.io --ignore-not-found' EXIT
    reset_kubernetes
    follow client deploy/kubernetes "Autoscale on Kubernetes"
    follow client deploy/kubernetes "Connect buildx" 1
    follow client deploy/kubernetes "Connect buildx" 2
    start_metrics_adapter
    on client helm --namespace peerbuild upgrade peerbuild $chart_url --reuse-values \
        --set autoscaling.scaleDownSeconds=15
    await 240 "no workers" has_no_workers
    follow client deploy/kubernetes "Read the cluster's load"
    began=$SECONDS
    # The example has three independent steps, and a pod has two slots.
    follow client deploy/kubernetes "Build an image" &
    build=$!
    await 120 "several workers" has_several_workers
    detail "0 -> $(replicas) pods"
    wait $build
    detail "the build took $((SECONDS - began)) s"
    on client helm --namespace peerbuild upgrade peerbuild $chart_url --reuse-values
    await 400 "no workers" has_no_workers
    detail "back to 0"
}

has_no_large_workers() { pod_count 0 --selector app.kubernetes.io/component=large; }

allocate() { # MEBIBYTES NAME
    mkdir -p "$work/sizes"
    printf 'FROM busybox\nARG NAME\nRUN --mount=type=tmpfs,target=/t,size=8g dd if=/dev/zero of=/t/f bs=1M count=%s\n' "$1" \
        >"$work/sizes/Dockerfile"
    on client timeout 600 docker buildx build --progress plain --build-arg "NAME=$2" "$work/sizes" 2>&1 | tee "$work/progress"
}

# The example keeps its limits, but requests only what one small machine has.
scale_two_sizes() {
    trap 'kube delete apiservice v1beta1.external.metrics.k8s.io --ignore-not-found' EXIT
    reset_kubernetes
    on client helm --namespace peerbuild install peerbuild $chart_url --create-namespace \
        --values examples/deploy/helm/two-sizes.yaml --set autoscaling.type=hpa,autoscaling.scaleDownSeconds=15 \
        --set={,pools.large.}resources.requests.{cpu=200m,memory=256Mi}
    in_namespace rollout status statefulset/peerbuild-coordinator --timeout 300s
    follow client deploy/kubernetes "Connect buildx" 1
    follow client deploy/kubernetes "Connect buildx" 2
    start_metrics_adapter
    await 240 "no large workers" has_no_large_workers
    allocate 50 small
    has_no_large_workers
    allocate 4000 first
    grep -F OOM-killed "$work/progress"
    await 400 "no large workers" has_no_large_workers
    allocate 4000 second
    if grep -F OOM-killed "$work/progress"; then fail "the cluster has forgotten the step's size"; fi
}

test_kubernetes_autoscaling() {
    ensure_kubernetes
    scenario "Kubernetes: an HPA scales from zero on the nodes' metrics" scale_from_zero
    scenario "Kubernetes: a pool of large pods starts only for a step that needs it" scale_two_sizes
}

use_driver() { # NUMBER
    reset_kubernetes
    kube create namespace peerbuild
    variables=("PATH=$(dirname "$peerbuild"):$PATH")
    follow client deploy/kubernetes "Use buildx's kubernetes driver" "$1"
    follow client deploy/kubernetes "Build an image"
    grep reachable "$work/hosts/client/home/hello/facts/network"
}

driver_cluster() {
    local pod
    use_driver 3
    for pod in $(in_namespace get pods -o name); do await 120 "three members at $pod" has_members 3 in_pod "$pod"; done
    check_formation
}

test_kubernetes_driver() {
    ensure_kubernetes
    scenario "Kubernetes: buildx's kubernetes driver" use_driver 1
    scenario "Kubernetes: buildx's kubernetes driver with rootless=true" use_driver 2
    scenario "Kubernetes: three pods of buildx's kubernetes driver form a cluster within 5 s" driver_cluster
}

pull_is_refused() { in_namespace get events --field-selector involvedObject.name=anonymous | grep -E '401|authorization failed'; }

start_from_saved_image() {
    local heading="Start a pod from a saved image"
    install_chart "Deploy on Kubernetes"
    follow client deploy/kubernetes "$heading" 1
    follow client deploy/kubernetes "Connect buildx" 1
    follow client deploy/kubernetes "Connect buildx" 2
    # The cluster IP stands in for a load balancer.
    on kube sh -c 'echo "$0 peerbuild.example" >>/etc/hosts' \
        "$(in_namespace get service peerbuild -o jsonpath='{.spec.clusterIP}')"
    cp -r "$work/hosts/client/home/peerbuild-client" "$work/hosts/kube/home"
    follow kube deploy/kubernetes "$heading" 2
    follow client deploy/kubernetes "$heading" 3
    in_namespace logs hello | grep 'equal nodes built together'
    in_namespace run anonymous --image peerbuild.example:7980/hello:1 --image-pull-policy Always --restart Never
    await 60 "the refusal of a pull without a secret" pull_is_refused
}

test_kubernetes_pull() {
    ensure_kubernetes
    scenario "Kubernetes: a pod starts from a saved image, and only with a pull secret" start_from_saved_image
}
