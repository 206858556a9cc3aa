internal import Admission
internal import ClusterModel
internal import DashboardModel
internal import GRPCCore
internal import Interfaces
internal import OCI
internal import Protos
internal import SwiftProtobuf
internal import Synchronization

/// Reads the history for the dashboard.
struct DashboardHistory: DashboardHistoryReader {
    /// The key in a record's `exporterResponse` for the digest of the timeline blob.
    static let timelineKey = "peerbuild.story"
    /// Concurrent dashboards share a list of this age.
    private static let listMaxAge = Duration.seconds(1)
    private static let foundMax: Int = 50

    let history: VisibleHistory
    let running: any RunningBuilds
    let backend: any BuildBackend
    let cluster: any ClusterView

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

    func answer(at path: String, query: [String: String]) async throws -> [UInt8]? {
        let charge: Charge = try await backend.shares.share(of: .queries, for: history.viewer.scope).waitForOne(
            within: QueryInterceptor.timeout
        ) { BuildError($0.description) }
        defer { charge.end() }
        do { return try await json(at: path, query) } catch let error as RPCError { throw BuildError(error.message) }
    }

    private func json(at path: String, _ query: [String: String]) async throws -> [UInt8]? {
        let builds: RecordedBuilds = RecordedBuilds(history: history, backend: backend)
        let trends: TrendQuery = TrendQuery(history: history, cluster: cluster)
        let reference: String = query["build"] ?? ""
        var project: BuildProject {
            get throws {
                guard let scope = CacheScope(query["scope"] ?? "") else {
                    throw BuildError("the scope of a project has \(CacheScope.syntax)")
                }
                return BuildProject(scope: scope, name: query["name"] ?? "")
            }
        }
        switch path {
        case "/live/why":
            return try await CacheMissQuery(history: history).answer(step: query["step"] ?? "", build: reference)
                .jsonUTF8Bytes()
        case "/live/explain":
            var report: Peerbuild_V1_ExplainResponse = try await ReportQuery(history: history, running: running)
                .answer(for: reference)
            await StepSizes(builds: builds).add(to: &report)
            return try report.withoutLayers.jsonUTF8Bytes()
        case "/live/details": return try await BuildDetails(history: history).answer(for: reference).object
        case "/live/diff":
            let request: Peerbuild_V1_DiffRequest = .with {
                $0.first = query["previous"] ?? ""
                $0.second = reference
                $0.path = "/"
            }
            let response: Peerbuild_V1_DiffResponse = try await ImageQuery(builds: builds).diff(request)
            guard response.lackingLayers.isEmpty else { throw BuildError(response.notes.joined()) }
            return try response.jsonUTF8Bytes()
        case "/live/waste":
            return try await ImageQuery(builds: builds).waste(.with { $0.ref = reference }).jsonUTF8Bytes()
        case "/live/repeats":
            return try await RepeatsQuery(builds: builds).answer(step: "", of: query["name"] == nil ? nil : project)
                .jsonUTF8Bytes()
        case "/live/project": return try await trends.project(project).object
        case "/live/usage":
            guard let days = Int64(query["days"] ?? ""), (1...SummarizedBuild.days).contains(days) else {
                throw BuildError("days must be a number from 1 to \(SummarizedBuild.days)")
            }
            return try await trends.usage(days: days).object
        case "/live/search":
            guard let text = query["text"], !text.isEmpty else { throw BuildError("a search needs a text") }
            var found: ItemLine = ItemLine("")
            found.add("builds", objects: try await history.summaries(.text(text)).prefix(Self.foundMax).map(\.line))
            found.add("missing", history.missingSummaries)
            return found.object
        default: return nil
        }
    }

    func log(
        of reference: String, step: String, _ write: @escaping @Sendable ([UInt8]) async throws -> Void
    ) async throws {
        guard let (entry, record) = await history.record(of: reference) else {
            throw BuildError("no live node runs this build or has a record of it")
        }
        let whole: Mutex<WholeLog> = Mutex(WholeLog())
        let pass = { @Sendable (message: Moby_Buildkit_V1_StatusResponse) in
            let bytes: [UInt8] =
                step.isEmpty
                ? whole.withLock { $0.text(of: message) }
                : message.logs.filter { $0.vertex.hasPrefix("sha256:" + step) }.flatMap(\.msg)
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
