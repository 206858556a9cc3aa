# Alert rules for Prometheus, for nodes that are scraped as the job "peerbuild".
# See docs/how-to/operate/monitor.md#alerts.
# The chart makes its PrometheusRule from this file, so every selector must name the job in the same way.
groups:
  - name: peerbuild
    rules:
      - alert: PeerBuildClusterDown
        expr: max by (job, namespace) (up{job="peerbuild"}) == 0 or absent(up{job="peerbuild"})
        for: 5m
        labels: {severity: critical}
        annotations:
          summary: Prometheus reaches no node of the cluster.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildclusterdown

      # Not the number of dead members: a node that an autoscaler has replaced stays in that list for a day.
      - alert: PeerBuildNodeDown
        expr: up{job="peerbuild"} == 0 and on (job, namespace) up{job="peerbuild"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: Prometheus cannot reach the node {{ $labels.instance }}.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildnodedown

      - alert: PeerBuildClusterSplit
        expr: |
          min by (job, namespace) (peerbuild_members{job="peerbuild", state="alive"})
            < count by (job, namespace) (peerbuild_members{job="peerbuild", state="alive"})
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: A node sees only {{ $value }} of the running nodes.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildclustersplit

      - alert: PeerBuildNodeUnable
        expr: peerbuild_unable{job="peerbuild"} == 1
        for: 5m
        labels: {severity: warning}
        annotations:
          summary: The node {{ $labels.instance }} cannot run steps.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildnodeunable

      - alert: PeerBuildNodeCordoned
        expr: peerbuild_draining{job="peerbuild"} == 1
        for: 2h
        labels: {severity: warning}
        annotations:
          summary: The node {{ $labels.instance }} is still cordoned or draining.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildnodecordoned

      - alert: PeerBuildStepsQueued
        expr: |
          max by (job, namespace, platform) (peerbuild_cluster_steps_queued{job="peerbuild"})
            > max by (job, namespace, platform) (peerbuild_cluster_slots{job="peerbuild"})
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The queue for {{ $labels.platform }} has {{ $value }} steps, which is more than its slots.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildstepsqueued

      - alert: PeerBuildBuildsFailing
        expr: |
          sum by (job, namespace) (
            increase(buildkit_builds_total{job="peerbuild", status="failure", error_code!="Canceled"}[30m])
          ) >= 10
            > sum by (job, namespace) (increase(buildkit_builds_total{job="peerbuild", status="success"}[30m]))
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: Most builds of the last 30 minutes have failed.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildbuildsfailing

      # The threshold of the condition disk-low. A percentage would fire for a cache that is full by design.
      - alert: PeerBuildDiskLow
        expr: peerbuild_disk_free_bytes{job="peerbuild"} < 2^30
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The node {{ $labels.instance }} has only {{ $value | humanize1024 }}B of free disk space.
          runbook_url: docs/how-to/operate/monitor.md#peerbuilddisklow

      # In this rule and the next, `unless` covers what a new node finds before its first scrape.
      - alert: PeerBuildCorruptData
        expr: |
          increase(peerbuild_corruptions_total{job="peerbuild"}[1h]) > 0
            or (peerbuild_corruptions_total{job="peerbuild"} > 0
              unless peerbuild_corruptions_total{job="peerbuild"} offset 1h)
        labels: {severity: warning}
        annotations:
          summary: The node {{ $labels.instance }} has quarantined corrupt data of the kind {{ $labels.kind }}.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildcorruptdata

      - alert: PeerBuildCorruptResults
        expr: |
          increase(peerbuild_corruption_revoked_total{job="peerbuild"}[1h]) > 0
            or (peerbuild_corruption_revoked_total{job="peerbuild"} > 0
              unless peerbuild_corruption_revoked_total{job="peerbuild"} offset 1h)
        labels: {severity: critical}
        annotations:
          summary: Steps on the node {{ $labels.instance }} have read corrupt data, so exported images may be wrong.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildcorruptresults

      - alert: PeerBuildSettingDiffers
        expr: peerbuild_setting_differs{job="peerbuild"} > 0
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The node {{ $labels.instance }} differs from the others in {{ $labels.key }}.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildsettingdiffers

      - alert: PeerBuildCertificateExpiring
        expr: peerbuild_tls_certificate_expiry_timestamp_seconds{job="peerbuild"} - time() < 7 * 86400
        for: 15m
        labels: {severity: warning}
        annotations:
          summary: The certificate of the node {{ $labels.instance }} expires within 7 days.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildcertificateexpiring

      - alert: PeerBuildSavedImagesUnavailable
        expr: max by (job, namespace) (peerbuild_saved_images_unavailable{job="peerbuild"}) > 0
        for: 10m
        labels: {severity: critical}
        annotations:
          summary: No live node has {{ $value }} of the saved images.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildsavedimagesunavailable

      - alert: PeerBuildSavedImagesUnderReplicated
        expr: max by (job, namespace) (peerbuild_saved_images_under_replicated{job="peerbuild"}) > 0
        for: 30m
        labels: {severity: warning}
        annotations:
          summary: Fewer than two live nodes have {{ $value }} of the saved images.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildsavedimagesunderreplicated

      - alert: PeerBuildBucketProblem
        expr: sum by (job, namespace, condition) (peerbuild_bucket_condition{job="peerbuild"}) > 0
        for: 10m
        labels: {severity: warning}
        annotations:
          summary: The condition {{ $labels.condition }} is set on {{ $value }} of the nodes.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildbucketproblem

      - alert: PeerBuildTableNearLimit
        expr: |
          max by (job, namespace, table) (
            peerbuild_table_entries{job="peerbuild"} / peerbuild_table_limit_entries{job="peerbuild"}) >= 0.9
        for: 1h
        labels: {severity: warning}
        annotations:
          summary: The table {{ $labels.table }} has {{ $value | humanizePercentage }} of its limit.
          runbook_url: docs/how-to/operate/monitor.md#peerbuildtablenearlimit
