internal import CacheMiss
internal import ClusterModel
internal import FoundationEssentials
internal import Interfaces
internal import OCI
internal import Protos
internal import Tasks
internal import Transfer

/// Reads the finished builds that one client may see, with their reports and the manifests of their layers.
struct RecordedBuilds: Sendable {
    /// A finished build.
    struct Build: Sendable {
        let entry: HistoryEntry
        let record: Moby_Buildkit_V1_BuildHistoryRecord

        var name: String { record.exporterResponse[HistoryRecord.nameKey] ?? "" }
        var project: BuildProject { BuildProject(scope: entry.scope, name: name) }
    }

    /// The number of newest builds that a query reads.
    static let countMax: Int = 256
    /// The number of reports or manifests that are read at once.
    static let readsMax: Int = 8

    let history: VisibleHistory
    let backend: any BuildBackend

    /// Returns the references of the newest finished builds that have started before a time, newest first.
    func references(before end: Int64 = .max) async -> [String] {
        await history.outlines(noOlderThan: .zero).filter { !$0.isDeleted && $0.completed != nil && $0.created < end }
            .suffix(Self.countMax).reversed().map(\.reference)
    }

    /// Reads records, newest first.
    func builds(_ references: [String]) async -> [Build] {
        await history.entries(of: references).filter { !$0.isDeleted }.sorted { $0.created > $1.created }
            .compactMap { entry in HistoryRecord.message(entry).map { Build(entry: entry, record: $0) } }
    }

    func report(of build: Build) async -> Peerbuild_V1_ExplainResponse? {
        await ReportQuery.stored(build.entry, build.record, in: history)
    }

    /// Returns a manifest for each layer, or nil if no node has sent it by the deadline.
    ///
    /// The layers must come from the report of a visible build, because knowing an ID is no permission.
    func manifests<Value: Sendable>(
        of layers: [Peerbuild_V1_RecordedLayer], within limit: Duration,
        as transform: @escaping @Sendable (LayerManifest, Peerbuild_V1_RecordedLayer) -> Value
    ) async -> [Value?] {
        let deadline: ContinuousClock.Instant = .now + limit
        return await layers.concurrentMap(limit: Self.readsMax) { [backend] layer -> Value? in
            guard let id = Digest(bytes: Array(layer.id)), .now < deadline else { return nil }
            let manifest: LayerManifest?? = try? await withTimeout(deadline - .now) {
                await backend.manifest(of: id, from: layer.holders.map { PeerID(rawValue: $0) })
            }
            return (manifest ?? nil).map { transform($0, layer) }
        }
    }
}

extension Peerbuild_V1_ExplainResponse {
    /// The report for a client, which learns no IDs of layers.
    var withoutLayers: Self {
        var report: Self = self
        report.images = []
        for index in vertices.indices { report.vertices[index].layers = [] }
        return report
    }

    /// Returns the index of the same step in another build for each step; nil if that has none.
    func counterparts(in other: Self) -> [Int?] {
        StepMatching.counterparts(ofNames: vertices.map(\.name), in: other.vertices.map(\.name))
    }
}
