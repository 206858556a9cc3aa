# Where you have pushed peerbuild-image.tar.
image: registry.example/peerbuild:0.1.0
replicas: 3
# Steps at once on each node. A node counts the machine's cores, so keep this near the processor request.
slots: 4
resources:
  requests: {cpu: "4", memory: 8Gi}
  # The node keeps its steps below this limit. Without it, a step that exhausts the machine gets the whole pod killed.
  limits: {memory: 8Gi}
storage: 100Gi
# Empty is the cluster's default. It has to give ext4, xfs or btrfs, not NFS.
storageClass: ""
# Seconds for which a stopping node finishes its work and hands its results over.
drainSeconds: 300
# Secrets that you make: one with `key`; one with the nodes' ca.crt, tls.crt and tls.key.
keySecret: peerbuild-key
tlsSecret: peerbuild-tls
# More variables of the nodes, such as PEERBUILD_MIN_COPIES: "2".
env: {}
networkPolicy:
  enabled: true
  # Pods with these labels, in any namespace, reach the client API.
  clientLabels: {peerbuild-client: "true"}
  # This namespace reaches metrics and the live page.
  monitoringNamespace: monitoring
serviceMonitor:
  # Needs the Prometheus operator.
  enabled: false
  # A secret with a client's ca.crt, tls.crt and tls.key.
  tlsSecret: peerbuild-client-tls
