package import ClusterModel
package import Interfaces
internal import Tasks

/// Queries of the summaries, which include the builds that have just ended or been deleted at other nodes.
extension ClusterHistory {
    /// A query fetches at most this many records; replication brings the summaries of the others.
    private static let fetchedMax: Int = 256

    package func measurements(
        of project: BuildProject?, since: Int64, for viewer: BuildViewer
    ) async throws -> [BuildProject: [BuildMeasurements]] {
        try await catchUp()
        return try await summaries.using { try $0.measurements(of: project, since: since, for: viewer) }
    }

    package func builds(
        _ selection: SummarizedBuild.Selection, for viewer: BuildViewer
    ) async throws -> [SummarizedBuild] {
        // Rows come from an earlier query.
        if case .rows = selection {} else { try await catchUp() }
        return try await summaries.using { try $0.builds(selection, for: viewer) }
    }

    package var missingSummaries: String? { summaries.missing }

    private func catchUp() async throws {
        guard store.limits.keepsSummaries else { return }
        await summaries.readOthersOnce()
        let outlines: [HistoryEntry] = await outlines(noOlderThan: .zero)
        let lacking: [HistoryEntry] = try await summaries.using { try $0.lacking(among: outlines) }
        let wanted: [String] = lacking.filter { !$0.isDeleted }.suffix(Self.fetchedMax).map(\.reference)
        let found: [HistoryEntry] = lacking.filter(\.isDeleted) + (await entries(of: wanted))
        try await summaries.using { try $0.add(found.compactMap(SummaryStore.entry), at: UnixTime.now()) }
    }
}
