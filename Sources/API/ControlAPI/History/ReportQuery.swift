internal import ClusterModel
internal import DashboardModel
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf

/// Answers `peerbuild explain` at any node: from a build's record, or from its coordinator while it runs.
struct ReportQuery: Sendable {
    /// The key in a record's `exporterResponse` for the digest of the serialized response.
    static let reportKey = "peerbuild.report"
    /// The key for the result of `measurements`.
    static let measurementsKey = "peerbuild.measurements"
    /// The number of a build's longest cache misses that the dashboard's statistics count.
    private static let missesMax = 5
    private static let nameBytesMax = 160

    let history: VisibleHistory
    let running: any RunningBuilds

    /// Returns the report of a build; for an empty reference, of the one that finished last.
    func answer(for reference: String) async throws(BuildError) -> Peerbuild_V1_ExplainResponse {
        var reference = reference
        if reference.isEmpty {
            let finished = await history.outlines(noOlderThan: .zero).filter { !$0.isDeleted && $0.completed != nil }
            guard let last = finished.max(by: { $0.completed ?? 0 < $1.completed ?? 0 }) else {
                throw BuildError("the history has no finished build; run a build first")
            }
            reference = last.reference
        }
        guard let (entry, record) = await history.record(of: reference) else {
            throw BuildError(
                "no live node has a record of build \(reference.prefix(100)); `peerbuild history ls` lists the builds")
        }
        var bytes: [UInt8]?
        if entry.isRunning {
            bytes = await running.report(of: reference, created: entry.created)
        } else if let blob = entry.blobs.first(where: { "\($0.digest)" == record.exporterResponse[Self.reportKey] }),
            blob.size <= APIServer.messageBytesMax
        {
            bytes = await history.contents(of: blob)
        }
        guard let response = bytes.flatMap({ try? Peerbuild_V1_ExplainResponse(serializedBytes: $0) }) else {
            throw BuildError(
                "no live node has the report of build \(reference); start the node that coordinated it")
        }
        return response
    }

    /// Returns what the dashboard's statistics need of a build, as a JSON object.
    static func measurements(of report: BuildReport) -> String {
        let missed = report.vertices.filter { $0.outcome == .executed || $0.outcome == .failed }
        let longest = missed.sorted { $0.seconds > $1.seconds }.prefix(missesMax).map { vertex in
            var step = ItemLine("")
            step.add("digest", vertex.digest)
            step.add("name", vertex.name, bytesMax: nameBytesMax)
            step.add("time", seconds: vertex.seconds)
            return step
        }
        var line = ItemLine("")
        line.add("hits", count: report.vertices.count { $0.outcome.isCached || $0.outcome == .merged })
        line.add("misses", count: missed.count)
        line.add("queued", seconds: report.vertices.compactMap(\.queuedSeconds).max() ?? 0)
        line.add("longest", objects: longest)
        return String(decoding: line.object, as: UTF8.self)
    }

    static func response(_ report: BuildReport) -> Peerbuild_V1_ExplainResponse {
        .with { response in
            response.ref = report.reference
            response.coordinator = report.coordinator
            response.vertices = report.vertices.map { message($0, of: report) }
            let moved = report.moved
            response.bytesPulled = UInt64(clamping: moved.pulled)
            response.bytesDeduplicated = UInt64(clamping: moved.deduplicated)
            response.bytesResumed = UInt64(clamping: moved.resumed)
            response.bytesLeftOut = UInt64(clamping: moved.leftOut)
            response.registryBytes = UInt64(clamping: moved.registry)
            response.bytesPrefetched = UInt64(clamping: moved.prefetched)
            response.bytesServed = served(moved, of: report)
            response.executed = UInt32(clamping: report.vertices.count { $0.outcome == .executed })
            response.cached = UInt32(clamping: report.vertices.count(where: \.outcome.isCached))
        }
    }

    /// The served bytes by node name; nodes with equal names are summed.
    private static func served(_ moved: TransferredBytes, of report: BuildReport) -> [String: UInt64] {
        Dictionary(moved.served.map { (report.servers[$0] ?? $0.name(\.description), UInt64(clamping: $1)) }) {
            $0 &+ $1
        }
    }

    private static func message(
        _ vertex: BuildReport.Vertex, of report: BuildReport
    ) -> Peerbuild_V1_VertexReport {
        .with {
            $0.digest = vertex.digest
            $0.name = vertex.name
            $0.node = vertex.node
            $0.outcome = vertex.outcome.rawValue
            $0.seconds = vertex.seconds
            $0.bytesPulled = UInt64(clamping: vertex.moved.pulled)
            $0.bytesDeduplicated = UInt64(clamping: vertex.moved.deduplicated)
            $0.bytesResumed = UInt64(clamping: vertex.moved.resumed)
            $0.bytesLeftOut = UInt64(clamping: vertex.moved.leftOut)
            $0.registryBytes = UInt64(clamping: vertex.moved.registry)
            $0.bytesPrefetched = UInt64(clamping: vertex.moved.prefetched)
            $0.bytesServed = served(vertex.moved, of: report)
            $0.attempts = UInt32(clamping: max(vertex.attempts, vertex.starts.count))
            $0.starts = vertex.starts.map { start in
                .with {
                    $0.node = start.nodeName
                    $0.cause = start.cause?.rawValue ?? ""
                    $0.cacheMounts = start.branches
                }
            }
            $0.cpuSeconds = vertex.usage?.cpuSeconds ?? 0
            $0.peakMemoryBytes = UInt64(clamping: vertex.usage?.peakBytes ?? 0)
            $0.shortOf = vertex.usage?.shortages ?? []
            $0.candidates = vertex.candidates.map { candidate in
                .with {
                    $0.node = candidate.node
                    $0.queueDelaySeconds = candidate.queueDelaySeconds
                    $0.bytesToPull = UInt64(clamping: candidate.bytesToPull)
                    $0.scoreSeconds = candidate.scoreSeconds
                }
            }
        }
    }
}
