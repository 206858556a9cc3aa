package import ClusterModel

/// What is kept of a build after its record has expired; Protos/peerbuild/summary.proto describes the fields.
package typealias BuildSummary = Peerbuild_V1_BuildSummary

/// The summaries of the builds that the whole cluster has finished in the last `SummarizedBuild.days`.
///
/// Each call returns only what the viewer sees, and throws if the node's disk fails.
package protocol BuildSummaries: Sendable {
    /// Returns the builds of one project or of all since a time in milliseconds, by project and oldest first.
    func measurements(
        of project: BuildProject?, since: Int64, for viewer: BuildViewer
    ) async throws -> [BuildProject: [BuildMeasurements]]
    func builds(_ selection: SummarizedBuild.Selection, for viewer: BuildViewer) async throws -> [SummarizedBuild]
    /// A sentence about the summaries that this node has not been able to read yet.
    var missingSummaries: String? { get }
}

/// The builds of one name in one scope.
package struct BuildProject: Sendable, Hashable {
    package var scope: CacheScope
    package var name: String

    package init(scope: CacheScope, name: String) {
        self.scope = scope
        self.name = name
    }
}

/// A build with its summary.
package struct SummarizedBuild: Sendable, Hashable {
    package enum Selection: Sendable {
        case reference(String)
        /// The `row` of each of some measurements.
        case rows([Int64])
        /// The newest `foundMax` builds that have this text anywhere.
        case text(String)
    }

    package static let days: Int64 = 90
    package static let foundMax: Int = 500

    package var row: Int64
    /// It has no document.
    package var entry: HistoryEntry
    package var summary: BuildSummary

    package init(row: Int64, entry: HistoryEntry, summary: BuildSummary) {
        self.row = row
        self.entry = entry
        self.summary = summary
    }

    package var project: BuildProject { BuildProject(scope: entry.scope, name: summary.name) }
}

/// The numbers of a `BuildSummary`, which can be read for all builds at once.
package struct BuildMeasurements: Sendable, Hashable {
    package static let millisecondsPerDay: Int64 = 86_400_000

    package var row: Int64 = 0
    /// In milliseconds since 1970.
    package var start: Int64 = 0
    package var status: BuildSummary.Status = .completed
    package var time: Int64 = 0
    package var hits: Int64 = 0
    package var misses: Int64 = 0
    package var cpuTime: Int64 = 0
    package var slotTime: Int64 = 0
    package var cacheBytes: Int64 = 0
    package var imageBytes: Int64 = 0

    package init() {}
}
