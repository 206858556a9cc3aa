internal import ClusterModel
internal import DashboardModel
internal import FoundationEssentials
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

    let history: VisibleHistory
    let running: any RunningBuilds

    /// Returns the report of a build; for an empty reference, of the one that finished last.
    func answer(for reference: String) async throws(BuildError) -> Peerbuild_V1_ExplainResponse {
        var (reference, notes): (String, [String]) = (reference, [])
        if reference.isEmpty {
            let all: [HistoryEntry] = await history.outlines(noOlderThan: .zero)
            if let running = all.first(where: \.isRunning)?.reference {
                notes = ["the oldest running build is \(running); name it to see its steps"]
            }
            let finished = all.filter { !$0.isDeleted && $0.completed != nil }
            guard let last = finished.max(by: { $0.completed ?? 0 < $1.completed ?? 0 }) else {
                throw BuildError("the history has no finished build; run a build first")
            }
            reference = last.reference
        }
        guard let (entry, record) = await history.record(of: reference) else {
            throw BuildError(
                "no live node has a record of build \(reference.prefix(100)); `peerbuild history ls` lists the builds")
        }
        let response: Peerbuild_V1_ExplainResponse? =
            entry.isRunning
            ? await running.report(of: reference, created: entry.created).flatMap { try? .init(serializedBytes: $0) }
            : await Self.stored(entry, record, in: history)
        guard var response else {
            throw BuildError(
                "no live node has the report of build \(reference); start the node that coordinated it")
        }
        response.notes += notes
        return response
    }

    /// Reads the report of a finished build; nil if no live node has it.
    static func stored(
        _ entry: HistoryEntry, _ record: Moby_Buildkit_V1_BuildHistoryRecord, in history: VisibleHistory
    ) async -> Peerbuild_V1_ExplainResponse? {
        guard let blob = entry.blobs.first(where: { "\($0.digest)" == record.exporterResponse[reportKey] }),
            blob.size <= APIServer.messageBytesMax
        else { return nil }
        return await history.contents(of: blob).flatMap { try? .init(serializedBytes: $0) }
    }

    /// Returns what the dashboard's statistics need of a build, as a JSON object.
    static func measurements(of report: BuildReport) -> String {
        var line = ItemLine("")
        line.add("hits", count: report.hits)
        line.add("misses", count: report.misses.count)
        line.add("queued", seconds: report.vertices.compactMap(\.queuedSeconds).max() ?? 0)
        return String(decoding: line.object, as: UTF8.self)
    }

    static func response(_ report: BuildReport) -> Peerbuild_V1_ExplainResponse {
        .with { response in
            response.ref = report.reference
            response.coordinator = report.coordinator
            let exported: Set<String> = Set(report.images.values.joined().compactMap { $0.vertex?.description })
            response.vertices = report.vertices.map {
                message($0, of: report, isExported: exported.contains($0.digest))
            }
            response.seconds = report.seconds
            response.exportSeconds = report.exportSeconds
            response.criticalPathSeconds = report.vertices.filter(\.isOnCriticalPath).reduce(0) { $0 + $1.seconds }
            response.images = report.images.sorted { $0.key < $1.key }.map { platform, layers in
                .with {
                    $0.platform = platform
                    $0.layers = layers.map(message)
                }
            }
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

    private static func message(_ layer: BuildReport.Layer) -> Peerbuild_V1_RecordedLayer {
        .with {
            $0.id = Data(layer.id?.bytes ?? [])
            $0.holders = layer.holders.map(\.rawValue)
            $0.vertex = layer.vertex?.description ?? ""
            $0.images = layer.images
        }
    }

    private static func message(
        _ vertex: BuildReport.Vertex, of report: BuildReport, isExported: Bool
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
            $0.exported = isExported
            $0.onCriticalPath = vertex.isOnCriticalPath
            $0.layers = vertex.layers.map(message)
            if let running = vertex.running, let sample = running.usage.sample, vertex.outcome == .unfinished {
                $0.running.cpus = sample.cpus
                $0.running.memoryBytes = UInt64(clamping: sample.memoryBytes)
                $0.running.programs = sample.programs
                $0.running.lastOutput = running.lastOutput
                $0.running.silentSeconds = running.silentSeconds
            }
            let usage: StepUsage? = vertex.running?.usage.adding(vertex.usage) ?? vertex.usage
            $0.cpuSeconds = usage?.cpuSeconds ?? 0
            $0.peakMemoryBytes = UInt64(clamping: usage?.peakBytes ?? 0)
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
