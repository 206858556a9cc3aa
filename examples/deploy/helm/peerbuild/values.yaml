# See docs/how-to/deploy/kubernetes.md.

# Where the images of the release were pushed. The tag is the chart's appVersion, with -rootless in that securityMode.
imageRepository: registry.example/peerbuild
# A complete image name, to use instead.
image: ""
imagePullPolicy: IfNotPresent
# For example: [{name: registry-credentials}]
imagePullSecrets: []

# privileged: a privileged container.
# userns:     privileged only inside the pod's user namespace (`hostUsers: false`).
# rootless:   user 1000 without privileges. Steps share the pod's PID and network namespaces.
securityMode: privileged
# Each field replaces the one that securityMode sets for the container or the pod. For example:
#   securityContext: {seLinuxOptions: {type: spc_t}}
securityContext: {}
podSecurityContext: {}

# StatefulSet, or DaemonSet for one pod on each Kubernetes node.
kind: StatefulSet
# An upgrade that leaves this value unchanged keeps the number that `kubectl scale` has set.
replicas: 3

# The CPU limit sets the number of slots. The node keeps its steps below the memory limit.
resources:
  requests: {cpu: 200m, memory: 1Gi}
  limits: {cpu: "2", memory: 4Gi}
# Steps that a pod runs at once. Empty follows the CPU limit, and allows more while steps use little CPU time.
slots: ""
# How long a terminating pod may take to finish its builds and replicate its cache to other pods.
drainSeconds: 300
# How long a step waits for a pod that can run it, such as 10m. Empty is 10m with autoscaling, else 0.
placementTimeout: ""

persistence:
  # false uses an emptyDir.
  enabled: true
  size: 20Gi
  # Empty is the cluster's default class. It must provide ext4, XFS or Btrfs, not NFS.
  storageClass: ""
  # A DaemonSet uses this directory instead of a claim. Empty is /var/lib/peerbuild/NAMESPACE/NAME.
  # With `securityMode: rootless`, user 1000 must own it.
  hostPath: ""

# Keeps the cache in object storage too; see docs/how-to/deploy/cache-bucket.md.
cacheBucket:
  # s3://BUCKET/PREFIX. Empty uses no bucket.
  url: ""
  # A Secret whose entry `key` is from `peerbuild keygen`. The chart makes none, because it must outlive the release.
  keySecret: ""
  # A Secret with AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY. Empty uses the identity of serviceAccount.
  credentialsSecret: ""
  # Empty values use the node's defaults.
  endpoint: ""
  region: ""
  maxSize: ""
  maxAge: ""
  readOnly: false

# The text of peerbuild.toml. A change restarts the pods, one at a time.
config: ""
extraArgs: []
# For example: {PEERBUILD_MIN_COPIES: "2"}
env: {}
# The following lists use the syntax of a pod's specification.
extraEnv: []
envFrom: []
extraVolumes: []
extraVolumeMounts: []
initContainers: []
extraContainers: []
hostAliases: []

nodeSelector: {}
tolerations: []
affinity: {}
# A constraint without a labelSelector gets the one of its pool.
topologySpreadConstraints:
  - {maxSkew: 1, topologyKey: kubernetes.io/hostname, whenUnsatisfiable: ScheduleAnyway}
priorityClassName: ""
runtimeClassName: ""
schedulerName: ""
dnsPolicy: ""
dnsConfig: {}
serviceAccount:
  create: false
  # Empty is the namespace's default account. With `create`, each pool then gets one with the name of its workload.
  name: ""
  annotations: {}
# Annotations of the StatefulSet or DaemonSet.
annotations: {}
podAnnotations: {}
podLabels: {}

autoscaling:
  # none, hpa or keda.
  type: none
  # 0 needs coordinators, and with `type: hpa` the feature gate HPAScaleToZero.
  minReplicas: 1
  maxReplicas: 10
  # The target of queued plus running steps for each pod. Empty is the pod's slots.
  stepsPerPod: ""
  # How long demand must stay low before pods are removed.
  scaleDownSeconds: 600
  # hpa: the external metric that your metrics adapter serves.
  metricName: peerbuild_cluster_demand
  # keda: counts only the steps of this platform, such as linux/arm64.
  platform: ""
  # For a pool of large machines: scales by the memory of steps instead of their number. This is the memory that one of
  # its pods has for steps, in MiB. See two-sizes.yaml beside the chart.
  memoryPerPodMiB: 0
  # keda, with memoryPerPodMiB: counts only steps that need more than this, which is what the smaller pods have for steps.
  memoryAboveMiB: 0

# Pods that accept builds and run no steps (`--slots 0`). If there are any, the Service routes only to them.
# They inherit the values above, and can override them like a pool.
coordinators:
  replicas: 0

# More pools of pods in the same cluster, by name. A pool inherits all values above, and can override them, except cacheBucket.
# For example:
#   arm64: {replicas: 2, nodeSelector: {kubernetes.io/arch: arm64}}
# Pools with `untrusted: true` run the builds of pull requests and guests, and no others. Their labels
# come only from --label in extraArgs. For example:
#   untrusted: {untrusted: true, replicas: 2, nodeSelector: {builds: untrusted}}
pools: {}

service:
  # ClusterIP, NodePort or LoadBalancer.
  type: ClusterIP
  port: 1234
  nodePort: ""
  annotations: {}
  loadBalancerSourceRanges: []
  # ClientIP keeps a client that opens several connections for one build on one pod. Empty means ClientIP, except for a
  # LoadBalancer, to which AWS's cloud provider would then give no address.
  sessionAffinity: ""

clusterKey:
  # A Secret with the output of `peerbuild keygen` under `key`. Empty generates one.
  existingSecret: ""

# Mutual TLS. By default the chart generates a certificate authority, and certificates for the server, a client
# and monitoring.
tls:
  # More names and addresses for the server certificate, such as those of a load balancer.
  extraDNSNames: []
  extraIPAddresses: []
  validityDays: 1825
  # Change this number to reissue the generated certificates.
  revision: 1
  # A Secret with the server's ca.crt, tls.crt and tls.key, instead of generated ones.
  existingSecret: ""
  # A Secret with a client's ca.crt, tls.crt and tls.key, for the commands that Helm prints.
  existingClientSecret: ""
  # The same for the ServiceMonitor and KEDA. They need only the role metrics, which CN=RELEASE-metrics has.
  existingMetricsSecret: ""
  certManager:
    enabled: false
    # Empty creates a certificate authority for this release. Of another issuer's certificates, only the chart's own
    # and those that match `roles` are admitted. Whoever can request any name from that issuer can get such a certificate.
    issuerRef: {}

# Patterns for client certificates, such as CN=peerbuild-client. See docs/how-to/secure/roles.md.
roles:
  admin: []
  build: []
  read: []
  metrics: []
  # The role of other certificates: build, read, metrics or none. Empty is build. With a pattern for build, read or
  # metrics, with tls.certManager.issuerRef, or with login.enabled and the chart's own CA, it is none; logins and the
  # chart's client can still build.
  default: ""
  # For example: ["shop/main:OU=shop"]
  scopes: []

# The `[scope."PATTERN"]` tables of peerbuild.toml. For example: {shop/main: {share-secret-results: true}}
scopes: {}

# The exchange of OIDC tokens for client certificates, on port 7980 of the Service. See docs/how-to/secure/roles.md.
login:
  # Adds pods that have the CA's key, run no steps and accept no builds. The other pods forward logins to them.
  enabled: false
  # These pods inherit the values above, and can override them like a pool.
  pool:
    replicas: 2
    resources:
      requests: {cpu: 50m, memory: 256Mi}
  # A Secret with the CA's key under tls.key. It is needed with tls.existingSecret or tls.certManager.issuerRef.
  caSecret: ""
  audience: peerbuild
  ttl: 1h
  # The OIDC provider that people sign in with. It needs dashboard.url; see docs/how-to/secure/sign-in.md.
  issuer: ""
  clientID: peerbuild
  # A Secret with the client's secret under client-secret. Empty is a public client.
  clientSecret: ""
  oauthScopes: [openid, profile, email]
  sessionTTL: 12h
  # The addresses at which people and jobs reach port 1234 of the Service, such as tcp://peerbuild.example:1234.
  # They are added to the server certificate; an IP address also needs tls.extraIPAddresses.
  addresses: []
  # Admits anyone without a token, each in a new child of this scope.
  guestScope: ""
  # The `[[login.rule]]` tables. If one has a token-file, only the login pods get their service account's token.
  # For example:
  #   - {provider: github, issuer: "https://token.actions.githubusercontent.com", claims: {repository_id: "123456"},
  #      scope: "shop/{branch}"}
  rules: []

# The HOST:PORT names under which clients reach port 7980 of the Service to pull saved images, such as
# peerbuild.example:7980. They are added to the server certificate; an IP address also needs tls.extraIPAddresses.
registryNames: []

# See docs/how-to/operate/dashboard.md.
dashboard:
  # The URL at which browsers reach the Service RELEASE-http, such as https://builds.example. Builds and
  # `peerbuild dashboard` print links to it. If it is empty, builds print no link.
  url: ""
  # Annotations of that Service.
  serviceAnnotations: {}
  ingress:
    # Routes the host of `url` to that Service. The controller must connect with HTTPS, and needs no client certificate.
    # If networkPolicy.monitoring is set, it must include the controller.
    enabled: false
    className: ""
    annotations: {}
    # A Secret with the certificate for that host. Empty uses the controller's default certificate.
    tlsSecret: ""

networkPolicy:
  # Only the release's own pods may reach the peer port.
  enabled: true
  # `from` rules for the client API and for the HTTP port. Empty allows every source; both ports require a client certificate,
  # except for logins, pulls and dashboard links. With `login.enabled` or `registryNames`, clients may also reach the HTTP port.
  # Kubernetes pulls images from the addresses of its machines.
  clients: []
  monitoring: []

serviceMonitor:
  # Needs the Prometheus operator.
  enabled: false
  labels: {}

# The alerts of files/alerts.yaml, for the targets of the ServiceMonitor. See docs/how-to/operate/monitor.md#alerts.
prometheusRule:
  enabled: false
  labels: {}
  # The URL of a copy of the repository's directory docs, which makes each alert's runbook_url a link.
  docsURL: ""
  # Replaces fields of an alert, or removes it. For example:
  #   {PeerBuildNodeDown: {for: 15m, labels: {severity: critical}}, PeerBuildBuildsFailing: false}
  overrides: {}
