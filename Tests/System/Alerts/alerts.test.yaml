# Unit tests of the alert rules, for `scripts/check-examples alerts`. A check without exp_alerts expects no alert.
# `scripts/test-platforms alerts` compares the metrics and labels with those of real nodes.
rule_files: [../../../examples/deploy/helm/peerbuild/files/alerts.yaml]
tests:
  - name: A busy cluster with a restart, a replaced node and a full cache has no alert
    interval: 1m
    input_series:
      - {series: 'up{job="peerbuild", instance="a"}', values: 1x180}
      - {series: 'up{job="peerbuild", instance="b"}', values: 1x10 0 1x168}
      - {series: 'peerbuild_members{job="peerbuild", instance="a", state="alive"}', values: 2x10 1 2x168}
      - {series: 'peerbuild_members{job="peerbuild", instance="a", state="dead"}', values: 1x180}
      - {series: 'peerbuild_members{job="peerbuild", instance="b", state="alive"}', values: 2x10 stale 2x168}
      - {series: 'peerbuild_unable{job="peerbuild", instance="a"}', values: 0x180}
      - {series: 'peerbuild_draining{job="peerbuild", instance="a"}', values: 0x180}
      - {series: 'peerbuild_cluster_steps_queued{job="peerbuild", instance="a", platform="linux/amd64"}', values: 4x180}
      - {series: 'peerbuild_cluster_slots{job="peerbuild", instance="a", platform="linux/amd64"}', values: 4x180}
      - {series: 'buildkit_builds_total{job="peerbuild", instance="a", status="success"}', values: 0+2x180}
      - {series: 'buildkit_builds_total{job="peerbuild", instance="a", status="failure", error_code="Unknown"}', values: 0+1x180}
      - {series: 'buildkit_builds_total{job="peerbuild", instance="a", status="failure", error_code="Canceled"}', values: 0+5x180}
      - {series: 'peerbuild_disk_free_bytes{job="peerbuild", instance="a"}', values: 2e9x180}
      - {series: 'peerbuild_corruptions_total{job="peerbuild", instance="a", kind="layer"}', values: 0x180}
      - {series: 'peerbuild_corruption_revoked_total{job="peerbuild", instance="a"}', values: 0x180}
      - {series: 'peerbuild_tls_certificate_expiry_timestamp_seconds{job="peerbuild", instance="a"}', values: 700000x180}
      - {series: 'peerbuild_saved_images_unavailable{job="peerbuild", instance="a"}', values: 0x180}
      - {series: 'peerbuild_saved_images_under_replicated{job="peerbuild", instance="a"}', values: 0x180}
      - {series: 'peerbuild_bucket_condition{job="peerbuild", instance="a", condition="bucket-denied"}', values: 0x180}
    promql_expr_test:
      - {expr: ALERTS, eval_time: 3h}
      - {expr: 'count_over_time(ALERTS{alertstate="firing"}[3h])', eval_time: 3h}

  - name: One node stops, and later the other
    interval: 1m
    input_series:
      - {series: 'up{job="peerbuild", instance="a"}', values: 1x19 0x10}
      - {series: 'up{job="peerbuild", instance="b"}', values: 0x30}
    alert_rule_test:
      - {alertname: PeerBuildNodeDown, eval_time: 4m}
      - alertname: PeerBuildNodeDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: warning, instance: b}
            exp_annotations:
              summary: Prometheus cannot reach the node b.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildnodedown
      - {alertname: PeerBuildClusterDown, eval_time: 24m}
      - alertname: PeerBuildClusterDown
        eval_time: 25m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: critical}
            exp_annotations:
              summary: Prometheus reaches no node of the cluster.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildclusterdown
      - {alertname: PeerBuildNodeDown, eval_time: 25m}

  - name: Service discovery finds no node
    interval: 1m
    input_series:
      - {series: 'up{job="other"}', values: 1x10}
    alert_rule_test:
      - alertname: PeerBuildClusterDown
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: critical}
            exp_annotations:
              summary: Prometheus reaches no node of the cluster.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildclusterdown

  - name: One of three nodes is cut off
    interval: 1m
    input_series:
      - {series: 'peerbuild_members{job="peerbuild", instance="a", state="alive"}', values: 2x10}
      - {series: 'peerbuild_members{job="peerbuild", instance="b", state="alive"}', values: 2x10}
      - {series: 'peerbuild_members{job="peerbuild", instance="c", state="alive"}', values: 1x10}
    alert_rule_test:
      - {alertname: PeerBuildClusterSplit, eval_time: 9m}
      - alertname: PeerBuildClusterSplit
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: critical}
            exp_annotations:
              summary: A node sees only 1 of the running nodes.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildclustersplit

  - name: A node has lasting problems
    interval: 1m
    input_series:
      - {series: 'peerbuild_unable{job="peerbuild", instance="a"}', values: 1x120}
      - {series: 'peerbuild_draining{job="peerbuild", instance="a"}', values: 1x120}
      - {series: 'peerbuild_disk_free_bytes{job="peerbuild", instance="a"}', values: 524288000x120}
      - {series: 'peerbuild_tls_certificate_expiry_timestamp_seconds{job="peerbuild", instance="a"}', values: 600000x120}
      - {series: 'peerbuild_setting_differs{job="peerbuild", instance="a", key="roles.admin"}', values: 1x120}
    alert_rule_test:
      - {alertname: PeerBuildNodeUnable, eval_time: 4m}
      - alertname: PeerBuildNodeUnable
        eval_time: 5m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: warning, instance: a}
            exp_annotations:
              summary: The node a cannot run steps.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildnodeunable
      - {alertname: PeerBuildNodeCordoned, eval_time: 1h}
      - alertname: PeerBuildNodeCordoned
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: warning, instance: a}
            exp_annotations:
              summary: The node a is still cordoned or draining.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildnodecordoned
      - {alertname: PeerBuildDiskLow, eval_time: 14m}
      - alertname: PeerBuildDiskLow
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: warning, instance: a}
            exp_annotations:
              summary: The node a has only 500MiB of free disk space.
              runbook_url: docs/how-to/operate/monitor.md#peerbuilddisklow
      - {alertname: PeerBuildSettingDiffers, eval_time: 14m}
      - alertname: PeerBuildSettingDiffers
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: warning, instance: a, key: roles.admin}
            exp_annotations:
              summary: The node a differs from the others in roles.admin.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildsettingdiffers
      - alertname: PeerBuildCertificateExpiring
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: warning, instance: a}
            exp_annotations:
              summary: The certificate of the node a expires within 7 days.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildcertificateexpiring

  - name: Steps wait for a platform without nodes, and every node reports them
    interval: 1m
    input_series:
      - {series: 'peerbuild_cluster_steps_queued{job="peerbuild", instance="a", platform="linux/arm64"}', values: 3x15}
      - {series: 'peerbuild_cluster_steps_queued{job="peerbuild", instance="b", platform="linux/arm64"}', values: 3x15}
      - {series: 'peerbuild_cluster_slots{job="peerbuild", instance="a", platform="linux/arm64"}', values: 0x15}
      - {series: 'peerbuild_cluster_slots{job="peerbuild", instance="a", platform="linux/amd64"}', values: 8x15}
    alert_rule_test:
      - {alertname: PeerBuildStepsQueued, eval_time: 14m}
      - alertname: PeerBuildStepsQueued
        eval_time: 15m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: warning, platform: linux/arm64}
            exp_annotations:
              summary: The queue for linux/arm64 has 3 steps, which is more than its slots.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildstepsqueued

  - name: A few builds fail, and later many
    interval: 1m
    input_series:
      - {series: 'buildkit_builds_total{job="peerbuild", instance="a", status="success"}', values: 0x120}
      - {series: 'buildkit_builds_total{job="peerbuild", instance="a", status="failure", error_code="Unknown"}', values: 0+0.2x59 12+1x60}
    alert_rule_test:
      - {alertname: PeerBuildBuildsFailing, eval_time: 1h}
      - alertname: PeerBuildBuildsFailing
        eval_time: 90m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: warning}
            exp_annotations:
              summary: Most builds of the last 30 minutes have failed.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildbuildsfailing

  - name: A node finds corrupt data before its first scrape, and two hours later
    interval: 1m
    input_series:
      - {series: 'peerbuild_corruptions_total{job="peerbuild", instance="a", kind="records"}', values: 1x150}
      - {series: 'peerbuild_corruptions_total{job="peerbuild", instance="a", kind="layer"}', values: 0x119 1x30}
      - {series: 'peerbuild_corruption_revoked_total{job="peerbuild", instance="a"}', values: 2x119 5x30}
    alert_rule_test:
      - alertname: PeerBuildCorruptData
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: warning, instance: a, kind: records}
            exp_annotations:
              summary: The node a has quarantined corrupt data of the kind records.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildcorruptdata
      - alertname: PeerBuildCorruptResults
        eval_time: 1m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: critical, instance: a}
            exp_annotations:
              summary: Steps on the node a have read corrupt data, so exported images may be wrong.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildcorruptresults
      - {alertname: PeerBuildCorruptData, eval_time: 90m}
      - {alertname: PeerBuildCorruptResults, eval_time: 90m}
      - alertname: PeerBuildCorruptData
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: warning, instance: a, kind: layer}
            exp_annotations:
              summary: The node a has quarantined corrupt data of the kind layer.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildcorruptdata
      - alertname: PeerBuildCorruptResults
        eval_time: 2h
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: critical, instance: a}
            exp_annotations:
              summary: Steps on the node a have read corrupt data, so exported images may be wrong.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildcorruptresults

  - name: Saved images lose their holders, and every node reports them
    interval: 1m
    input_series:
      - {series: 'peerbuild_saved_images_unavailable{job="peerbuild", instance="a"}', values: 2x30}
      - {series: 'peerbuild_saved_images_unavailable{job="peerbuild", instance="b"}', values: 2x30}
      - {series: 'peerbuild_saved_images_under_replicated{job="peerbuild", instance="a"}', values: 3x30}
      - {series: 'peerbuild_saved_images_under_replicated{job="peerbuild", instance="b"}', values: 3x30}
    alert_rule_test:
      - {alertname: PeerBuildSavedImagesUnavailable, eval_time: 9m}
      - alertname: PeerBuildSavedImagesUnavailable
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: critical}
            exp_annotations:
              summary: No live node has 2 of the saved images.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildsavedimagesunavailable
      - {alertname: PeerBuildSavedImagesUnderReplicated, eval_time: 29m}
      - alertname: PeerBuildSavedImagesUnderReplicated
        eval_time: 30m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: warning}
            exp_annotations:
              summary: Fewer than two live nodes have 3 of the saved images.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildsavedimagesunderreplicated

  - name: The bucket's credentials expire
    interval: 1m
    input_series:
      - {series: 'peerbuild_bucket_condition{job="peerbuild", instance="a", condition="bucket-denied"}', values: 1x10}
      - {series: 'peerbuild_bucket_condition{job="peerbuild", instance="b", condition="bucket-denied"}', values: 1x10}
      - {series: 'peerbuild_bucket_condition{job="peerbuild", instance="a", condition="bucket-damaged"}', values: 0x10}
    alert_rule_test:
      - {alertname: PeerBuildBucketProblem, eval_time: 9m}
      - alertname: PeerBuildBucketProblem
        eval_time: 10m
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: warning, condition: bucket-denied}
            exp_annotations:
              summary: The condition bucket-denied is set on 2 of the nodes.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildbucketproblem

  - name: A table fills up
    interval: 1m
    input_series:
      - {series: 'peerbuild_table_entries{job="peerbuild", instance="a", table="saved-images"}', values: 27000x60}
      - {series: 'peerbuild_table_limit_entries{job="peerbuild", instance="a", table="saved-images"}', values: 30000x60}
      - {series: 'peerbuild_table_entries{job="peerbuild", instance="a", table="members"}', values: 3x60}
      - {series: 'peerbuild_table_limit_entries{job="peerbuild", instance="a", table="members"}', values: 16384x60}
    alert_rule_test:
      - {alertname: PeerBuildTableNearLimit, eval_time: 59m}
      - alertname: PeerBuildTableNearLimit
        eval_time: 1h
        exp_alerts:
          - exp_labels: {job: peerbuild, severity: warning, table: saved-images}
            exp_annotations:
              summary: The table saved-images has 90% of its limit.
              runbook_url: docs/how-to/operate/monitor.md#peerbuildtablenearlimit
