# Sourced by scripts/test-platforms: the alert rules in a real Prometheus, and backups, on three machines with mutual TLS.

machines=(build-1 build-2 build-3)

with_peerbuild() { # COMMAND...
    mkdir -p "$work/plain"
    ln -sf "$peerbuild" "$work/plain/peerbuild"
    PATH=$work/plain:$PATH "$@"
}

start_machine() { # NAME NUMBER
    start_host "$1" "$2"
    on "$1" sh -c 'for n in 1 2 3; do echo "$0.5$n build-$n.example"; done >>/etc/hosts; rm -rf /etc/peerbuild' $subnet
}

start_machine_node() { daemon "$1" peerbuild node --name "$1" --config /etc/peerbuild/peerbuild.toml "${@:2}"; } # NAME [FLAG...]
await_machines() { for machine in "${machines[@]}"; do await 120 "three members at $machine" has_members 3 on "$machine"; done; }

# start_machines CERTIFICATE_TTL [FLAG...]: also starts the host `operator`, which has the CA.
start_machines() {
    local machine etc=$work/etc-$RANDOM
    start_machine operator 50
    on operator peerbuild cert init --ttl "$1" --out "$etc/tls" "${machines[@]/%/.example}"
    (umask 077 && "$peerbuild" keygen >"$etc/key")
    cat >"$etc/peerbuild.toml" <<END
[grpc]
address = ["unix:///run/peerbuild/peerbuild.sock", "tcp://0.0.0.0:1234"]
tls = {ca = "/etc/peerbuild/tls/ca.pem", cert = "/etc/peerbuild/tls/cert.pem", key = "/etc/peerbuild/tls/key.pem"}
[cluster]
key-file = "/etc/peerbuild/key"
key-grace = "0s"
join = ["build-1.example:7946", "build-2.example:7946"]
END
    for machine in "${machines[@]}"; do
        start_machine "$machine" "5${machine#*-}"
        on "$machine" cp -a "$etc" /etc/peerbuild
        start_machine_node "$machine" "${@:2}"
    done
    await_machines
}

prometheus_get() { on operator curl -fsSG "http://127.0.0.1:9090/api/v1/$1" "${@:2}"; } # PATH [FLAG...]
has_series() { prometheus_get query --data-urlencode "query=$1" | jq -e '.data.result != []'; }
firing() { prometheus_get alerts | jq -r '[.data.alerts[] | select(.state == "firing").labels.alertname[9:]] | unique | join(" ")'; }
are_firing() { firing | tee /dev/stderr | grep -qx "$*"; } # NAME...: sorted, without the prefix

# Prometheus has the page's configuration and the rules, with every duration shortened to 5 s.
start_monitoring() {
    local home=$work/hosts/operator/home
    (umask 077 && "$peerbuild" keygen >"$work/bucket.key")
    start_machines 48h --http 0.0.0.0:7980 --cache-bucket s3://builds --cache-bucket-key-file "$work/bucket.key" \
        --cache-bucket-endpoint "http://$subnet.1:1"
    follow operator operate/monitor "Set up Prometheus"
    sed 's/ for: .*/ for: 5s/' examples/deploy/helm/peerbuild/files/alerts.yaml >"$home/alerts.yaml"
    echo 'global: {scrape_interval: 5s, evaluation_interval: 2s}' >"$home/prometheus.yml"
    sed -n '/^rule_files:/,/^```/p' docs/how-to/operate/monitor.md | sed '$d' >>"$home/prometheus.yml"
    daemon operator prometheus --config.file prometheus.yml --storage.tsdb.path data
    # The certificate is valid for two days, and the bucket does not exist.
    await 120 "two alerts" are_firing BucketProblem CertificateExpiring
}

# Each selector of a rule matches series of real nodes, which have the labels that the rule matches and prints.
check_selectors() {
    local query summary selector label count=0
    mkdir "$work/failing"
    printf 'FROM busybox\nRUN false\n' >"$work/failing/Dockerfile"
    if on build-1 peerbuild build "$work/failing"; then fail "the build did not fail"; fi
    prometheus_get rules | jq -r '.data.groups[].rules[] | [.query, .annotations.summary] | @tsv' >"$work/rules"
    while IFS=$'\t' read -r query summary; do
        for selector in $(grep -oP '\w+\{.*?\}' <<<"$query" | sort -u); do
            for label in $(grep -oP '\w+(?=!=)' <<<"$selector" || true) $(grep -oP 'labels\.\K\w+' <<<"$summary" || true); do
                selector="${selector%\}},$label!=\"\"}"
            done
            await 60 "series for $selector" has_series "$selector"
            count=$((count + 1))
        done
    done <"$work/rules"
    detail "$count selectors"
    [ $count -ge "$(grep -c 'alert:' "$work/hosts/operator/home/alerts.yaml")" ]
}

cause_alerts() {
    on build-1 peerbuild cordon build-2
    await 60 "the alert for a cordon" are_firing BucketProblem CertificateExpiring NodeCordoned
    on build-1 peerbuild uncordon build-2
    on build-3 ip route add blackhole $subnet.51/32
    on build-3 ip route add blackhole $subnet.52/32
    await 120 "the alert for a partition" are_firing BucketProblem CertificateExpiring ClusterSplit
    stop_hosts network operator build-1 build-2
    await 120 "the alert for a killed node" are_firing BucketProblem CertificateExpiring NodeDown
    prometheus_get alerts | jq -r '.data.alerts[].annotations.summary' | grep -F 'cannot reach the node build-3.example:7980'
    stop_hosts network operator
    await 120 "the alert for a lost cluster" are_firing ClusterDown
}

test_alerts() {
    scenario "Alerts: Prometheus scrapes three nodes over TLS" with_peerbuild start_monitoring
    [ "$outcome" = ok ] || return 0
    scenario "Alerts: nodes have every metric and label of the rules" with_peerbuild check_selectors
    scenario "Alerts: a cordon, a partition, a killed node and a lost cluster each fire their alert" with_peerbuild cause_alerts
}

as_client() { # NAME MACHINE ARGUMENT...
    on operator peerbuild "${@:3}" --addr "tcp://$2.example:1234" --tlscacert "$1/ca.pem" --tlscert "$1/cert.pem" --tlskey "$1/key.pem"
}
is_denied_at() { { as_client mallory "$1" status 2>&1 || true; } | grep -F revoked; } # MACHINE

# Writes the result of a step that gives a new one each time it runs to $work/random-NAME.
build_random() { as_client "$1" build-1 build --output "type=local,dest=$work/random-$1" "${@:2}" "$work/random"; } # NAME FLAG...
remote_cache=type=registry,ref=registry.example/cache

revoke_and_back_up() {
    start_machines 8760h
    on operator peerbuild cert issue --name alice --role build --out alice
    on operator peerbuild cert issue --name mallory --role build --out mallory
    mkdir "$work/random"
    printf 'FROM busybox AS step\nRUN cat /proc/sys/kernel/random/uuid >/id\nFROM scratch\nCOPY --from=step /id /\n' \
        >"$work/random/Dockerfile"
    build_random mallory --cache-to $remote_cache,mode=max
    on build-1 peerbuild cert revoke mallory
    on build-1 peerbuild cache revoke --identity mallory
    as_client alice build-1 build --save --tag app:1 "$work/random"
    on build-1 peerbuild keys rotate
    on build-1 peerbuild keys list | grep seals | cut -d ' ' -f 1 >"$work/fingerprint"
    follow build-2 operate/backup "Back up and restore a cluster"
    cp "$work/hosts/build-2/home/peerbuild-backup.tar.gz" "$work"
    detail "$(stat -c %s "$work/peerbuild-backup.tar.gz") bytes"
}

restore_machine() { # NAME [PATH_TO_LEAVE_OUT]
    start_machine "$1" "5${1#*-}"
    cp "$work/peerbuild-backup.tar.gz" "$work/hosts/$1/home"
    follow "$1" operate/backup "Restore after the loss of all nodes" 1
    on "$1" rm -rf "${@:2}"
    start_machine_node "$1"
}

restore_machines() { # [PATH_TO_LEAVE_OUT]
    stop_hosts network operator
    for machine in "${machines[@]}"; do restore_machine "$machine" "$@"; done
    await_machines
    build_random alice --cache-from $remote_cache
}

replace_machine() {
    stop_hosts network operator build-1 build-2
    restore_machine build-3 /var/lib/peerbuild/maps
    await_machines
    is_denied_at build-3
}

restore_without_revocations() {
    restore_machines /var/lib/peerbuild/maps
    as_client mallory build-1 status
    cmp "$work"/random-{mallory,alice}/id
}

restore_cluster() {
    restore_machines
    follow build-3 operate/backup "Restore after the loss of all nodes" 2 | grep -x mallory
    for machine in "${machines[@]}"; do is_denied_at "$machine"; done
    if cmp "$work"/random-{mallory,alice}/id; then fail "the revoked result came back from the remote cache"; fi
    on build-1 peerbuild keys list | grep seals | grep -Ff "$work/fingerprint"
    on build-1 peerbuild image ls --format json | jq -se '. == []'
}

test_backup() {
    scenario "Backup: revoke an identity and its results, rotate the key, and back up" with_peerbuild revoke_and_back_up
    [ "$outcome" = ok ] || return 0
    scenario "Backup: an empty node gets the revocations from the others" with_peerbuild replace_machine
    scenario "Backup: without the maps, the identity and its results return" with_peerbuild restore_without_revocations
    scenario "Backup: after the loss of all nodes, they stay revoked" with_peerbuild restore_cluster
}
