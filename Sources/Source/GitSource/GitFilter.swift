internal import Foundation
internal import HTTP
internal import Processes
internal import Synchronization
internal import Tasks
internal import Worker

/// The network in which git runs for a build whose restrictions a check of its connections cannot enforce.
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

    /// Whether a build needs it: lists have names, and git's connection to a proxy does not show the destination.
    static func isNeeded(for limits: HTTPLimits) -> Bool {
        guard limits.egressLists.isEmpty else { return true }
        guard !limits.allowsLoopback else { return false }
        let hasProxy = ProcessInfo.processInfo.environment.contains { name, value in
            ["http_proxy", "https_proxy", "all_proxy"].contains(name.lowercased()) && !value.isEmpty
        }
        return hasProxy || !ChildProcess.canSuperviseConnections
    }

    /// The caller must stop `network`; `directory` holds temporary scripts.
    init(_ limits: HTTPLimits, directory: String) async throws {
        let report = Report()
        self.report = report
        network = try await BlockingThread.run {
            try FilteredNetwork(
                limits: limits, environment: .process, resolver: .ofHost, relaysLoopback: true,
                directory: directory
            ) {
                text in report.latest.withLock { $0 = text }
            }
        }
    }
}
