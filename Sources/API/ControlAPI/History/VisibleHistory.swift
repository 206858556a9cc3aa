internal import ClusterModel
internal import Interfaces
internal import OCI

/// The part of the history that one client may see; everything else appears not to exist.
///
/// Tombstones are passed on, because they have no content and listeners report only the records that they have sent.
struct VisibleHistory: BuildRecords {
    /// The number of records per read in the search for a blob.
    private static let batchSize = 64

    private let all: any BuildHistory
    let viewer: BuildViewer

    init(_ all: any BuildHistory, to viewer: BuildViewer) {
        self.all = all
        self.viewer = viewer
    }

    func outlines(noOlderThan age: Duration) async -> [HistoryEntry] {
        await all.outlines(noOlderThan: age).filter { $0.isDeleted || viewer.sees($0.scope) }
    }

    func entries(of references: [String]) async -> [HistoryEntry] {
        await all.entries(of: references).filter { $0.isDeleted || viewer.mayAccess($0.scope) }
    }

    func pin(_ reference: String, _ isPinned: Bool) async throws -> Bool {
        guard await scope(of: reference) != nil else { return false }
        return try await all.pin(reference, isPinned)
    }

    /// Keeps the record of a running build, which is no error, because `buildctl prune-histories` names those too.
    func delete(_ reference: String) async throws -> Bool {
        guard let scope = await scope(of: reference) else { return false }
        if await entries(of: [reference]).contains(where: \.isRunning) { return true }
        return try await all.delete(reference, in: scope)
    }

    /// The scope in which the client may change a record; nil if it may not.
    private func scope(of reference: String) async -> CacheScope? {
        // The root scope also covers records whose holders are down.
        if viewer.seesAll { return .root }
        if let entry = await entries(of: [reference]).first(where: { !$0.isDeleted }) { return entry.scope }
        return await summary(of: reference)?.entry.scope
    }

    /// Nil also if the node cannot read its summaries.
    func summary(of reference: String) async -> SummarizedBuild? { try? await summaries(.reference(reference)).first }

    func summaries(_ selection: SummarizedBuild.Selection) async throws -> [SummarizedBuild] {
        try await all.builds(selection, for: viewer)
    }

    var missingSummaries: String? { all.missingSummaries }

    func measurements(of project: BuildProject?, since: Int64) async throws -> [BuildProject: [BuildMeasurements]] {
        try await all.measurements(of: project, since: since, for: viewer)
    }

    /// Nil unless a visible record refers to the blob, because knowing a digest is no permission.
    func size(of blob: Digest) async throws -> Int64? {
        guard await isVisible(blob) else {
            if try await all.size(of: blob) != nil { viewer.auditDenial() }
            return nil
        }
        return try await all.size(of: blob)
    }

    private func isVisible(_ blob: Digest) async -> Bool {
        if viewer.seesAll { return true }
        // Clients mostly read the newest records.
        var rest = await outlines(noOlderThan: .zero).filter { !$0.isDeleted }.map(\.reference)[...]
        while !rest.isEmpty {
            let batch = await entries(of: Array(rest.suffix(Self.batchSize)))
            if batch.contains(where: { $0.blobs.contains { $0.digest == blob } }) { return true }
            rest = rest.dropLast(Self.batchSize)
        }
        return false
    }

    /// The digest must come from a visible record, or have passed `size`.
    func read(_ blob: Digest, from offset: Int64, count: Int) async throws -> [UInt8] {
        try await all.read(blob, from: offset, count: count)
    }

    func changes() -> AsyncStream<Void> { all.changes() }
}
