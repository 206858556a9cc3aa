internal import HTTP
internal import Synchronization
internal import Tasks
internal import Worker

/// The network in which git runs for a build that has egress lists.
final class GitFilter: Sendable {
    private final class Report: Sendable {
        let latest = Mutex<String?>(nil)
    }

    let network: FilteredNetwork
    private let report: Report

    /// The reason for the latest connection that was blocked or failed.
    var refusal: String? {
        network.reportHeldNames()
        return report.latest.withLock(\.self)
    }

    /// The caller must stop `network`; `directory` holds temporary scripts.
    init(_ lists: EgressLists, limits: HTTPLimits, directory: String) async throws {
        let report = Report()
        self.report = report
        network = try await BlockingThread.run {
            try FilteredNetwork(
                lists, limits: limits, environment: .process, resolver: .ofHost, relaysLoopback: true,
                directory: directory
            ) {
                text in report.latest.withLock { $0 = text }
            }
        }
    }
}
