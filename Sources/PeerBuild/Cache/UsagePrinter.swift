internal import ArgumentParser
internal import Client
internal import Foundation
internal import GRPCCore
internal import GoFormats
internal import Protos
internal import Synchronization

/// Prints the nodes' cache usage as their responses arrive.
final class UsagePrinter: Sendable {
    private let format: OutputFormat
    private let purpose: UsageReport.Purpose
    private let report = Mutex(UsageReport())

    init(_ format: OutputFormat, of purpose: UsageReport.Purpose) {
        self.format = format
        self.purpose = purpose
    }

    /// Runs the call and prints its results, even if it fails at the end.
    ///
    /// - Throws: the error of `call`, or an exit code if a node failed or a requested node was not queried.
    func show(requestedNodes names: [String], _ call: () async throws -> Void) async throws {
        let result: Result<Void, any Error>
        do { result = .success(try await call()) } catch { result = .failure(error) }
        let report = report.withLock(\.self)
        if format == .table, !report.nodes.isEmpty {
            if purpose == .kept {
                Terminal.printResult(report.recordTable(now: Date().timeIntervalSince1970) + "\n")
            }
            Terminal.printResult(report.nodeTable(purpose))
        }
        try result.get()
        let isWhole = report.nodes.values.allSatisfy { $0.error == nil && (names.isEmpty || $0.absence == nil) }
        if !isWhole { throw ExitCode(ExitStatus.failed) }
    }

    /// Consumes the response of the call.
    @Sendable func receive(_ response: StreamingClientResponse<Peerbuild_V1_NodeUsage>) async throws {
        for try await usage in response.messages { apply(usage) }
    }

    private func apply(_ response: Peerbuild_V1_NodeUsage) {
        let ended = report.withLock { $0.apply(response) }
        if case .record(let record) = response.event, purpose == .removed, format == .table {
            Terminal.printResult(TextTable.paragraph("\(response.node)  \(record.id)  \(ByteSize.format(record.size))"))
        }
        guard let ended else { return }
        if let reason = ended.error ?? ended.absence { Terminal.printError("peerbuild: node \(ended.node): \(reason)") }
        if format == .json, let line = try? ended.json.jsonLine() { Terminal.printResult(line) }
    }
}
