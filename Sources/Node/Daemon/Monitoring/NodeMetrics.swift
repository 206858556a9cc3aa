internal import Bucket
internal import ClusterCache
internal import ClusterModel
internal import Execution
internal import HTTPServing
internal import Interfaces
internal import SavedImages
internal import Telemetry

/// Serves `/metrics`.
///
/// No label's cardinality grows with the number of builds, clients or nodes.
struct NodeMetrics: Sendable {
    private let node: Node
    private let store: StoreSizes
    private let certificateExpiry: @Sendable () -> Int?

    init(_ node: Node, certificateExpiry: @escaping @Sendable () -> Int?) {
        self.node = node
        self.certificateExpiry = certificateExpiry
        store = StoreSizes(node.cache, jobs: node.jobs)
    }

    func response(for viewer: BuildViewer) async -> HTTPServerResponse {
        var text = MetricsText()
        let sizes = await store.current()
        let (meters, counters) = (node.meters.current, await node.counters())
        Self.addBuildKitMetrics(meters, to: &text)
        addLoad(await node.members(), builds: await node.builds().count, meters, to: &text)
        Self.addCluster(await node.clusterLoad(), to: &text)
        if let expiry = certificateExpiry() {
            text.add(
                "peerbuild_tls_certificate_expiry_timestamp_seconds",
                "Unix time at which the TLS certificate in use expires.", expiry)
        }
        let differences: [(String, UInt64)] = node.status.findings.reports.ownDifferences.map { ($0, 1) }
        text.add(
            "peerbuild_setting_differs", "1 for each key in which this node differs from most others.", by: "key",
            Dictionary(uniqueKeysWithValues: differences))
        Self.addSavings(meters, counters, to: &text)
        addDisk(sizes, meters, to: &text)
        Self.addSavedImages(node.savedImages.usage, to: &text)
        Self.addLimits(await node.status.stateUsage(), to: &text)
        if let bucket = node.status.bucket { Self.addBucket(bucket, to: &text) }
        let teams = node.status.counters.scopes.teams
        Self.addScopes(teams.filter { CacheScope($0.key).map(viewer.sees) ?? viewer.seesAll }, to: &text)
        text.add(
            "peerbuild_trace_dropped_bytes_total",
            "Bytes of spans that were dropped before they reached the collector.",
            node.spans?.droppedBytes ?? 0)
        return HTTPServerResponse(type: MetricsText.contentType, body: .bytes(Array(text.text.utf8)))
    }

    /// Adds metrics with buildkitd's names and labels, so that existing dashboards and alerts keep working.
    private static func addBuildKitMetrics(_ meters: MetricCounters.Readings, to text: inout MetricsText) {
        let builds = "buildkit_builds_total"
        text.family(builds, "counter", "Finished builds that this node coordinated.")
        text.sample(builds, ["status": "success"], "\(meters.succeeded.count)")
        for (code, count) in meters.failures.sorted(by: { $0.key < $1.key }) {
            text.sample(builds, ["status": "failure", "error_code": code], "\(count)")
        }
        text.add("buildkit_builds_steps_total", "Steps and warnings of finished builds.", by: "kind", meters.steps)
        text.add(
            "buildkit_build_duration_seconds", "Time from the request of a build to its end.",
            [(["status": "failure"], meters.failed), (["status": "success"], meters.succeeded)])
    }

    private static func addLimits(_ usage: [StateLimit: Int], to text: inout MetricsText) {
        let byName = { (value: (StateLimit) -> Int) in
            Dictionary(uniqueKeysWithValues: StateLimit.allCases.map { ($0.rawValue, UInt64(value($0))) })
        }
        text.add(
            "peerbuild_table_entries", "Entries of a table with a fixed limit.", by: "table", byName { usage[$0] ?? 0 })
        text.add("peerbuild_table_limit_entries", "The limit of such a table.", by: "table", byName(\.capacity))
    }

    private static func addBucket(_ bucket: BucketService, to text: inout MetricsText) {
        let counters = bucket.counters
        for (name, counter, help) in [
            ("bytes", "bytes", "Size of the packs in the cache bucket."),
            ("limit_bytes", "bytesMax", "Size above which the cache bucket is collected."),
            ("backlog", "backlog", "Results, cache mounts and saved images that this node has yet to upload."),
            ("hits_total", "hits", "Cache records that were found in the bucket."),
            ("errors_total", "errors", "Requests to the bucket that failed after their retries, and damaged packs."),
            ("downloaded_bytes_total", "bytesDownloaded", "Bytes read from the bucket."),
            ("uploaded_bytes_total", "bytesUploaded", "Bytes written to the bucket."),
        ] {
            text.add("peerbuild_bucket_" + name, help, counters[counter] ?? 0)
        }
        let methods = ["GET", "PUT", "DELETE"].map { ($0, counters["requests." + $0] ?? 0) }
        text.add(
            "peerbuild_bucket_requests_total", "Requests to the bucket.", by: "method",
            Dictionary(uniqueKeysWithValues: methods))
        let current = bucket.problems.map(\.condition)
        let conditions = BucketError.Condition.allCases.map { ($0.rawValue, UInt64(current.contains($0) ? 1 : 0)) }
        text.add(
            "peerbuild_bucket_condition", "Whether the node has this problem with the bucket.", by: "condition",
            Dictionary(uniqueKeysWithValues: conditions))
    }

    private static func addSavedImages(_ usage: SavedImageService.Usage, to text: inout MetricsText) {
        text.add("peerbuild_saved_images", "Saved images of the cluster.", usage.images)
        text.add(
            "peerbuild_saved_images_under_replicated", "Saved images with fewer live holders than they should have.",
            usage.underReplicated)
        text.add("peerbuild_saved_images_unavailable", "Saved images without a live holder.", usage.unavailable)
        text.add("peerbuild_saved_images_bytes", "Size of the distinct blobs of all saved images.", usage.bytes)
        text.add("peerbuild_saved_images_quota_bytes", "Limit of the size of all saved images.", usage.quota)
    }

    private func addLoad(
        _ members: [MemberView], builds: Int, _ meters: MetricCounters.Readings, to text: inout MetricsText
    ) {
        var states: [String: UInt64] = ["alive": 0, "suspect": 0, "dead": 0, "left": 0]
        for member in members { states[member.state, default: 0] += 1 }
        text.add(
            "peerbuild_members", "Members of the cluster as seen by this node, including itself.", by: "state", states)
        text.add("peerbuild_builds_running", "Running builds that this node coordinates.", builds)
        text.add(
            "peerbuild_queue_wait_seconds", "Time for which steps waited for a slot of this node.",
            [([:], meters.queueWaits)])
        guard let own = members.first(where: \.isSelf) else { return }
        text.family("peerbuild_node_info", "gauge", "The name and version of this node.")
        text.sample("peerbuild_node_info", ["node": own.name, "version": own.version], "1")
        text.add("peerbuild_slots", "Steps that this node runs at once, without spare slots.", own.slots)
        text.add("peerbuild_steps_running", "Steps that run at this node.", own.running)
        text.add("peerbuild_steps_queued", "Steps that wait for a slot of this node.", own.queued)
        text.add(
            "peerbuild_draining", "1 while this node is cordoned or draining.",
            own.conditions.contains("draining") ? 1 : 0)
        text.add("peerbuild_unable", "1 while this node cannot run steps.", own.conditions.contains("unable") ? 1 : 0)
    }

    private static func addCluster(_ load: ClusterLoad, to text: inout MetricsText) {
        text.add(
            "peerbuild_cluster_steps_queued", "Steps in the cluster that wait for a slot or for a node.",
            by: "platform", load.platforms.mapValues { UInt64($0.queued) })
        text.add(
            "peerbuild_cluster_steps_running", "Steps that run in the cluster.", by: "platform",
            load.platforms.mapValues { UInt64($0.running) })
        text.add(
            "peerbuild_cluster_slots", "Slots of the nodes that accept new steps.", by: "platform",
            load.platforms.mapValues { UInt64($0.slots) })
        let needs = load.platforms.mapValues(\.needs)
        text.add(
            "peerbuild_cluster_queued_cpus", "Estimated CPUs of the queued steps.", by: "platform",
            needs.mapValues { UInt64($0.queuedCPUs.rounded(.up)) })
        text.add(
            "peerbuild_cluster_queued_memory_bytes", "Estimated memory of the queued steps.", by: "platform",
            needs.mapValues { UInt64($0.queuedBytes) })
        text.add(
            "peerbuild_cluster_memory_demand_bytes", "Estimated memory of the queued and running steps.",
            by: "platform", needs.mapValues { UInt64($0.queuedBytes + $0.runningBytes) })
        text.add(
            "peerbuild_cluster_largest_step_memory_bytes", "Estimated memory of the largest queued or running step.",
            by: "platform", needs.mapValues { UInt64($0.largestBytes) })
    }

    private static func addSavings(
        _ meters: MetricCounters.Readings, _ counters: NodeCounters, to text: inout MetricsText
    ) {
        text.add("peerbuild_executions_total", "Steps that this node executed successfully.", counters.verticesExecuted)
        text.add(
            "peerbuild_executions_saved_total",
            "Steps of this node's builds that were cache hits or shared with another build.",
            by: "reason", ["cached": meters.stepsSavedByCache, "shared": meters.stepsSavedByDeduplication])
        let starts = StepStart.Cause.allCases.map { ($0.rawValue, meters.stepStarts[$0.rawValue] ?? 0) }
        text.add(
            "peerbuild_step_starts_total", "Starts of the processes of this node's builds.", by: "cause",
            Dictionary(uniqueKeysWithValues: starts))
        text.add(
            "peerbuild_cache_answers_total", "Cache lookups by result: local hit, peer hit or miss.", by: "answer",
            ["local": meters.localCacheHits, "peer": meters.peerCacheHits, "miss": meters.cacheMisses])
        text.add(
            "peerbuild_transfer_bytes_total", "Transferred bytes of layers and blobs.", by: "direction",
            [
                "from_peers": counters.layerBytesPulled, "to_peers": counters.layerBytesServed,
                "from_registries": counters.registryBytesPulled,
            ])
        text.add(
            "peerbuild_transfer_saved_bytes_total", "Bytes of pulled layers that did not have to be transferred.",
            by: "reason",
            [
                "deduplicated": counters.layerBytesDeduplicated, "resumed": counters.layerBytesResumed,
                "not_read": counters.layerBytesLeftOut,
            ])
    }

    private static func addScopes(_ teams: [String: ScopeUsage], to text: inout MetricsText) {
        let cpu = "peerbuild_scope_cpu_seconds_total"
        text.family(cpu, "counter", "CPU time of the containers of a top-level scope on this node.")
        for (team, usage) in teams.sorted(by: { $0.key < $1.key }) {
            text.sample(cpu, ["scope": team], "\(usage.cpuTime.inSeconds)")
        }
        text.add(
            "peerbuild_scope_cache_hits_total", "Cached steps of this node's builds in a top-level scope.", by: "scope",
            teams.mapValues(\.cacheHits))
        text.add(
            "peerbuild_scope_store_bytes", "Bytes of this node's cache that only one top-level scope needs.",
            by: "scope", teams.mapValues { UInt64(clamping: $0.bytes) })
    }

    private func addDisk(_ sizes: [String: UInt64], _ meters: MetricCounters.Readings, to text: inout MetricsText) {
        text.add("peerbuild_store_bytes", "Bytes that this node keeps between builds.", by: "kind", sizes)
        if let disk = node.diskSizes {
            text.add(
                "peerbuild_store_limit_bytes", "Size of the store above which garbage collection evicts.", disk.limit)
            text.add("peerbuild_disk_free_bytes", "Free bytes of the file system of the root directory.", disk.free)
            text.add("peerbuild_disk_size_bytes", "Size of the file system of the root directory.", disk.total)
        }
        text.add("peerbuild_collection_seconds", "Duration of garbage collections.", [([:], meters.gcDurations)])
        text.add("peerbuild_collection_freed_bytes_total", "Bytes that garbage collection freed.", meters.gcFreedBytes)
        let integrity = node.root.stores.corruption.counts
        let found = CorruptionLog.Kind.allCases.map { ($0.rawValue, integrity.found[$0, default: 0]) }
        text.add(
            "peerbuild_corruptions_total", "Corrupt items that this node quarantined.", by: "kind",
            Dictionary(uniqueKeysWithValues: found))
        text.add(
            "peerbuild_corruption_revoked_total", "Cache keys revoked because their steps read corrupt data.",
            integrity.revoked)
        text.add("peerbuild_scrub_bytes_total", "Bytes that the background scrub verified.", integrity.scrubbedBytes)
    }
}
