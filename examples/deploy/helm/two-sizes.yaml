# Values for the chart: small workers for most steps, and large ones that start only for steps that need their memory.
# See docs/how-to/deploy/kubernetes.md.
coordinators:
  replicas: 2
  resources:
    requests: {cpu: 200m, memory: 1Gi}
resources:
  requests: {cpu: "4", memory: 4Gi}
  limits: {cpu: "4", memory: 4Gi}
autoscaling: {type: keda, minReplicas: 0, maxReplicas: 20}
pools:
  large:
    resources:
      requests: {cpu: "16", memory: 64Gi}
      limits: {cpu: "16", memory: 64Gi}
    autoscaling:
      maxReplicas: 4
      # A node keeps a tenth of its memory for itself, from 512 MiB to 4 GiB.
      memoryAboveMiB: 3584
      memoryPerPodMiB: 61440
      # Only for `type: hpa`.
      metricName: peerbuild_cluster_large_demand
