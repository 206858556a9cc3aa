internal import ClusterModel
internal import DashboardModel
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf

/// Reads the history for the dashboard.
struct DashboardHistory: DashboardHistoryReader {
    /// The key in a record's `exporterResponse` for the digest of the timeline blob.
    static let timelineKey = "peerbuild.story"
    /// Concurrent dashboards share a list of this age.
    private static let listMaxAge = Duration.seconds(1)

    let history: VisibleHistory
    let running: any RunningBuilds

    func newest(_ count: Int) async -> [UInt8] {
        let ended = await history.outlines(noOlderThan: Self.listMaxAge).filter { $0.completed != nil && !$0.isDeleted }
        return await history.entries(of: ended.suffix(count).map(\.reference)).flatMap(Self.line)
    }

    func timeline(of reference: String) async -> [UInt8]? {
        guard let (entry, record) = await history.record(of: reference), entry.completed != nil else { return nil }
        // Without a timeline blob, only the summary is returned.
        let digest = record.exporterResponse[Self.timelineKey].flatMap { Digest($0) }
        guard let blob = entry.blobs.first(where: { $0.digest == digest }), blob.size <= ItemTable.bytesMax else {
            return Self.line(entry)
        }
        return await history.contents(of: blob) ?? Self.line(entry)
    }

    func why(of reference: String, step: String) async throws -> [UInt8] {
        try await CacheMissQuery(history: history).answer(step: step, build: reference).jsonUTF8Bytes()
    }

    func explain(_ reference: String) async throws -> [UInt8] {
        try await ReportQuery(history: history, running: running).answer(for: reference).withoutLayers.jsonUTF8Bytes()
    }

    func log(
        of reference: String, step: String, _ write: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws {
        guard let (entry, record) = await history.record(of: reference) else {
            throw BuildError("no live node runs this build or has a record of it")
        }
        let pass = { @Sendable (message: Moby_Buildkit_V1_StatusResponse) in
            let bytes = message.logs.filter { $0.vertex.hasPrefix("sha256:" + step) }.flatMap(\.msg)
            if !bytes.isEmpty { try await write(bytes) }
        }
        guard entry.completed == nil else { return try await StatusLog.replay(record, from: history, pass) }
        try await StatusLog.follow(reference, created: entry.created, in: running, pass)
    }

    private static func line(_ entry: HistoryEntry) -> [UInt8] {
        guard !entry.isDeleted, let record = HistoryRecord.message(entry) else { return [] }
        var summary = BuildTimeline.Summary(
            reference: entry.reference, name: record.exporterResponse[HistoryRecord.nameKey] ?? "",
            started: entry.created)
        summary.images = record.exporters.compactMap { $0.attrs["name"] }.joined(separator: ",")
        summary.client = record.exporterResponse[HistoryRecord.identityKey] ?? ""
        summary.ended = entry.completed
        summary.error = record.hasError ? record.error.message : nil
        summary.total = Int(record.numTotalSteps)
        summary.cached = Int(record.numCachedSteps)
        summary.completed = Int(record.numCompletedSteps)
        summary.scope = entry.scope
        var line = summary.line
        line.add("measured", object: record.exporterResponse[ReportQuery.measurementsKey])
        return line.bytes + [UInt8(ascii: "\n")]
    }
}
