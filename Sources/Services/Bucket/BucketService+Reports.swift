internal import ClusterCache
package import ClusterModel
internal import GoFormats
package import Interfaces
internal import OCI
internal import Sodium
internal import Synchronization
internal import Tasks

/// What `status`, `doctor`, `du` and `prune` say about the bucket.
extension BucketService {
    /// The time for which damage stays a condition.
    private static let damageLifetime = Duration.seconds(86_400)

    package func folding(_ entries: [CacheUsage]) async -> [CacheUsage] {
        guard client.isUsable else { return entries }
        return entries.map { entry in
            var entry = entry
            entry.isInBucket = Digest(hex: entry.id).map { client.mayContain(.init(.layer, $0)) } ?? false
            return entry
        }
    }

    package var stateUsage: [StateLimit: Int] { [.bucketItems: Int(client.index.current.totals.itemCount)] }

    /// The current problems, at most one of each condition.
    package var problems: [BucketError] {
        var found = client.state.withLock { state in
            [
                state.readFailure, state.writeFailure,
                state.damage.flatMap { .now - $0.time < Self.damageLifetime ? $0.error : nil },
            ]
        }
        if found[0] == nil, !client.isUsable { found[0] = .slow(client.settings.stalenessMax) }
        if client.index.current.lost.values.contains(where: {
            UnixTime.seconds - $0 < Self.damageLifetime.components.seconds
        }) {
            found.append(
                BucketError(
                    .removalsLost,
                    "the cache bucket has lost invalidations or revocations, so its earlier results are not used",
                    remedy:
                        "exempt index/ from lifecycle rules, and repeat `peerbuild cert revoke` for names that it no longer lists"
                ))
        }
        var seen: Set<BucketError.Condition> = []
        return found.compactMap(\.self).filter { seen.insert($0.condition).inserted }
    }

    /// The bucket's size and this node's counters, as in docs/reference/status-json.md.
    package var counters: [String: UInt64] {
        let index = client.index.current
        var values = client.objects.counters.values.withLock(\.self)
        for name in [
            "hits", "errors", "collections", "bytesDownloaded", "bytesUploaded", "requests.GET", "requests.PUT",
            "requests.DELETE",
        ] {
            values[name, default: 0] += 0
        }
        values["bytes"] = UInt64(index.totals.packBytes)
        values["bytesMax"] = UInt64(client.settings.bytesMax)
        values["keys"] = UInt64(index.totals.recordCount)
        values["backlog"] = UInt64(uploader.backlog.load(ordering: .relaxed))
        return values
    }

    /// Returns one line for users about `counters`.
    package static func summary(of counters: [String: UInt64]) -> String {
        func size(_ name: String) -> String { ByteSize.format(Int64(clamping: counters[name] ?? 0)) }
        let requests = counters.filter { $0.key.hasPrefix("requests.") }.values.reduce(0, &+)
        return "bucket: \(size("bytes")) of \(size("bytesMax")); this node: backlog \(counters["backlog"] ?? 0), "
            + "hits \(counters["hits"] ?? 0), requests \(requests), errors \(counters["errors"] ?? 0)"
    }

    /// Tries each permission that the node needs, for `peerbuild doctor`.
    package func diagnose() async -> [Finding] {
        do {
            try await client.refresh()
            if !client.isReadOnly {
                let (name, bytes) = (
                    client.packs.prefix + String(RandomBytes.seed(), radix: 16) + ".0", RandomBytes.make(16)
                )
                try await client.objects.write(name, bytes)
                let part = try await client.objects.read(name, 4..<12)
                try await client.objects.delete([name])
                guard part == Array(bytes[4..<12]) else { throw BucketError.damaged(name) }
            }
        } catch {
            return [Finding(.error, .bucket, BucketError(error).cause, remedy: BucketError(error).remedy)]
        }
        return [
            Finding(
                .ok, .bucket,
                client.isReadOnly ? "can be listed and read" : "objects can be listed, read, written and deleted")
        ]
            + problems.map { Finding(.warning, .bucket, $0.cause, remedy: $0.remedy) }
    }

    /// Answers `du` or `prune` for the bucket, with one entry for each scope.
    package func usage(_ request: UsageRequest) async -> [UsageEvent] {
        do { return try await events(for: request) } catch { return [.failed("\(error)")] }
    }

    private func events(for request: UsageRequest) async throws -> [UsageEvent] {
        func usage() async throws -> [CacheScope: (bytes: Int64, lastUsed: Int64)] {
            let all = RetentionPlan.Limits(bytes: .max, items: .max, usedSince: 0)
            return try await collector.plan(client.index.current, all, isIntact: { _ in true }, dropsObsolete: false)
                .usage
        }
        await client.catchUp()
        guard client.isUsable else { return [.absent(problems.first?.description ?? "")] }
        let before = try await usage()
        var bytes = before.mapValues(\.bytes)
        switch request {
        case .list(let filters, _): if !filters.isEmpty { bytes = [:] }
        case .prune(let policy):
            guard !client.isReadOnly else { return [.failed("this node may only read it; use one that can write")] }
            guard policy.filters.isEmpty, policy.freeBytesMin == 0, policy.reservedBytes == 0 else {
                return [.failed("only --scope, --keep-duration and --max-used-space apply to it")]
            }
            var limits = collector.limits
            limits.scope = policy.scope
            if policy.bytesMax > 0 { limits.bytes = policy.bytesMax } else { limits.usedSince = .max }
            if policy.keepDuration > 0 { limits.keptSince = UnixTime.seconds - policy.keepDuration / 1_000_000_000 }
            try await collector.collect(within: limits)
            for (scope, left) in try await usage() { bytes[scope]? -= left.bytes }
        }
        let entries = bytes.filter { request.scope.contains($0) && $1 > 0 }.sorted { $0.key < $1.key }.map {
            scope, size in
            let time = min(UnixTime.seconds, before[scope]?.lastUsed ?? 0) * 1_000_000_000
            var entry = CacheUsage(id: "bucket:\(scope)", kind: "regular", size: size, created: time)
            entry.scope = scope
            entry.lastUsed = time
            entry.text = "results, cache mounts and saved images of scope \(scope)"
            return UsageEvent.record(entry)
        }
        let limit = client.settings.bytesMax
        return entries + [.done(DiskBytes(free: max(0, limit - client.index.current.totals.packBytes), total: limit))]
    }
}
