# Sourced by scripts/test-platforms: a Kubernetes cluster on the host `kube`, with kubelet, containerd, kube-proxy and CoreDNS.
# Nothing in it enforces a NetworkPolicy.

chart_url=oci://registry.example/charts/peerbuild

kube() { on kube kubectl "$@"; }

start_kubernetes() {
    local dir=$work/hosts/kube address=$subnet.2 token
    umoci config --image "$work/busybox:latest" --tag pause --config.cmd sleep --config.cmd 2147483647
    push_image "$work/busybox:pause" pause
    helm package "$repository/examples/deploy/helm/peerbuild" --destination "$work/chart"
    on network helm push "$work"/chart/*.tgz "${chart_url%/*}"
    start_host kube 2
    # A cgroup weighs as much as one process by default, and this one has the control plane and all pods.
    on kube sh -c '[ ! -e "$0" ] || echo 4096 >"$0"' /sys/fs/cgroup/cpu/cpu.shares
    token=$(openssl rand -hex 16)
    echo "$token,admin,1,system:masters" >"$dir/tokens"
    openssl req -x509 -newkey rsa:2048 -noenc -days 2 -subj /CN=kubernetes -keyout "$dir/api.key" -out "$dir/api.crt" \
        -addext "subjectAltName=IP:$address,IP:10.96.0.1,DNS:kubernetes.default.svc"
    install -m 600 /dev/stdin "$work/kubeconfig" <<END
apiVersion: v1
kind: Config
current-context: test
clusters: [{name: test, cluster: {server: "https://$address:6443", certificate-authority: "$dir/api.crt"}}]
users: [{name: test, user: {token: "$token"}}]
contexts: [{name: test, context: {cluster: test, user: test}}]
END
    start_containerd
    start_control_plane
    start_kubelet
    start_coredns
    await 300 "a ready node" kube wait --for condition=Ready node/kube
    await 120 "the default service account" kube get serviceaccount default
    # Pull now, so that the time to form a cluster does not include it.
    for tag in $(on kube curl -fs https://registry.example/v2/peerbuild/tags/list | jq -r '.tags[]'); do
        on kube ctr --namespace k8s.io images pull "registry.example/peerbuild:$tag" >/dev/null
    done
    detail "$(kube version | sed -n 's/^Server Version: //p')"
}

start_containerd() {
    mkdir "$dir/cni"
    cat >"$dir/cni/10-test.conflist" <<END
{"cniVersion": "1.0.0", "name": "test", "plugins": [{"type": "bridge", "bridge": "cni0", "isDefaultGateway": true,
  "ipMasq": true, "hairpinMode": true, "ipam": {"type": "host-local", "ranges": [[{"subnet": "10.244.0.0/24"}]]}}]}
END
    cat >"$dir/containerd.toml" <<END
version = 2
disabled_plugins = ["io.containerd.internal.v1.opt"]
[plugins."io.containerd.grpc.v1.cri"]
sandbox_image = "registry.example/pause:latest"
# Root may lack CAP_SYS_RESOURCE.
restrict_oom_score_adj = true
disable_apparmor = true
registry = {config_path = "/etc/containerd/certs.d"}
cni = {bin_dir = "$cache/debian/usr/lib/cni", conf_dir = "$dir/cni"}
END
    daemon kube containerd --config "$dir/containerd.toml"
}

start_control_plane() {
    daemon kube etcd --data-dir /run/etcd --logger zap --log-level warn
    daemon kube kube-apiserver --etcd-servers http://127.0.0.1:2379 --advertise-address "$address" --allow-privileged \
        --service-cluster-ip-range 10.96.0.0/16 --tls-cert-file "$dir/api.crt" --tls-private-key-file "$dir/api.key" \
        --token-auth-file "$dir/tokens" --service-account-issuer https://kubernetes.default.svc \
        --service-account-key-file "$dir/api.crt" --service-account-signing-key-file "$dir/api.key" \
        --kubelet-preferred-address-types InternalIP --cert-dir /run/api --authorization-mode RBAC \
        --feature-gates HPAScaleToZero=true
    await 400 "the API server" kube get --raw /readyz
    daemon kube kube-controller-manager --kubeconfig "$work/kubeconfig" --leader-elect=false --secure-port 0 \
        --root-ca-file "$dir/api.crt" --service-account-private-key-file "$dir/api.key" --flex-volume-plugin-dir /run/flex
    daemon kube kube-scheduler --kubeconfig "$work/kubeconfig" --leader-elect=false --secure-port 0
}

start_kubelet() {
    cat >"$dir/kubelet.yaml" <<END
apiVersion: kubelet.config.k8s.io/v1beta1
kind: KubeletConfiguration
authentication: {anonymous: {enabled: true}, webhook: {enabled: false}}
authorization: {mode: AlwaysAllow}
clusterDNS: [10.96.0.10]
clusterDomain: cluster.local
containerRuntimeEndpoint: unix:///run/containerd/containerd.sock
volumePluginDir: /run/flex
failSwapOn: false
failCgroupV1: false
oomScoreAdj: 0
# The disk is the real machine's, and may be fuller than the default thresholds allow.
evictionHard: {memory.available: 100Mi}
imageGCHighThresholdPercent: 100
END
    daemon kube kubelet --config "$dir/kubelet.yaml" --kubeconfig "$work/kubeconfig" --node-ip "$address"
    # The size of the conntrack table is the real machine's.
    daemon kube kube-proxy --kubeconfig "$work/kubeconfig" --cluster-cidr 10.244.0.0/24 --conntrack-max-per-core 0
}

# With kubeadm's settings, which cache negative answers for 30 s.
start_coredns() {
    cat >"$dir/Corefile" <<END
.:53 {
    bind $address
    errors
    kubernetes cluster.local in-addr.arpa {
        kubeconfig $work/kubeconfig test
        ttl 30
    }
    forward . $subnet.1
    cache 30
    loadbalance
}
END
    daemon kube coredns -conf "$dir/Corefile"
    kube apply -f - <<END
apiVersion: v1
kind: Service
metadata: {name: kube-dns, namespace: kube-system}
spec:
  clusterIP: 10.96.0.10
  ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53}]
---
apiVersion: discovery.k8s.io/v1
kind: EndpointSlice
metadata: {name: kube-dns, namespace: kube-system, labels: {kubernetes.io/service-name: kube-dns}}
addressType: IPv4
endpoints: [{addresses: ["$address"]}]
ports: [{name: dns, port: 53, protocol: UDP}, {name: dns-tcp, port: 53}]
---
apiVersion: storage.k8s.io/v1
kind: StorageClass
metadata: {name: local, annotations: {storageclass.kubernetes.io/is-default-class: "true"}}
provisioner: kubernetes.io/no-provisioner
END
}

# Replaces all volumes with empty ones. They are of type `local`, to which the kubelet applies fsGroup.
reset_volumes() {
    local number
    kube delete persistentvolumes --all
    on kube sh -c 'rm -rf /var/lib/volumes; seq 12 | xargs -I{} mkdir -p /var/lib/volumes/{}'
    for number in $(seq 12); do
        cat <<END
---
apiVersion: v1
kind: PersistentVolume
metadata: {name: local-$number}
spec:
  storageClassName: local
  capacity: {storage: 100Gi}
  accessModes: [ReadWriteOnce]
  local: {path: /var/lib/volumes/$number}
  nodeAffinity: {required: {nodeSelectorTerms: [{matchExpressions: [{key: kubernetes.io/hostname, operator: Exists}]}]}}
END
    done | kube apply -f -
}

# A host that resolves and reaches Services, as a pod does.
start_client() { # NAME NUMBER
    start_host "$1" "$2"
    on "$1" ip route add 10.96.0.0/16 via "$(host_address kube)"
    on "$1" sh -c 'printf "nameserver 10.96.0.10\nsearch cluster.local\noptions ndots:5\n" >/etc/resolv.conf'
}
