internal import ArgumentParser
internal import Client
internal import Foundation
internal import GoFormats
internal import Protos
internal import SwiftProtobuf

/// `peerbuild explain`.
struct ExplainCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "explain", abstract: "Show where each step of a build ran, and why")

    @OptionGroup var node: ConnectionFlags
    @Option(help: "Format the output") var format = OutputFormat.table
    @Argument(help: "Reference of the build (default: the one that finished last)") var build: String?

    func run() async throws {
        let request = Peerbuild_V1_ExplainRequest.with { $0.ref = build ?? "" }
        let response = try await node.call("explain") { try await $0.cluster.explain(request, options: $1) }
        Terminal.printResult(format == .json ? try response.jsonString() : Self.table(response))
    }

    static func table(_ response: Peerbuild_V1_ExplainResponse, columns: Int = Terminal.resultColumns) -> String {
        let rows = response.vertices.map { vertex in
            [
                vertex.node, vertex.outcome, String(format: "%.1fs", vertex.seconds),
                vertex.cpuSeconds > 0 ? String(format: "%.1fs", vertex.cpuSeconds) : "",
                vertex.peakMemoryBytes > 0 ? ByteSize.format(Int64(clamping: vertex.peakMemoryBytes)) : "",
                ByteSize.format(Int64(clamping: vertex.bytesPulled)), "\(vertex.attempts)",
                ScreenText.cut(vertex.name, to: columns), vertex.shortOf.joined(separator: ", "),
                vertex.candidates.sorted { $0.scoreSeconds < $1.scoreSeconds }.map(candidate).joined(separator: " "),
                vertex.starts.count > 1 ? vertex.starts.map { "\($0.node) (\($0.cause))" }.joined(separator: ", ") : "",
                vertex.starts.last?.cacheMounts.joined(separator: "; ") ?? "",
            ]
        }
        let executed = response.vertices.filter { $0.outcome == "executed" }
        let attempts = executed.reduce(0) { $0 + Int($1.attempts) }
        let amplification = executed.isEmpty ? 1 : Double(attempts) / Double(executed.count)
        let kinds = [
            ("shared", response.bytesDeduplicated), ("resumed", response.bytesResumed),
            ("left out", response.bytesLeftOut),
        ].map { "\($0.0) \(ByteSize.format(Int64(clamping: $0.1)))" }.joined(separator: ", ")
        let saved = Int64(clamping: response.bytesDeduplicated &+ response.bytesResumed &+ response.bytesLeftOut)
        let served = response.bytesServed.filter { $0.key != Peerbuild_V1_ExplainResponse.bucketName }
            .sorted { $0.key < $1.key }
            .map { "\($0.key) \(ByteSize.format(Int64(clamping: $0.value)))" }.joined(separator: ", ")
        let bucket = Int64(clamping: response.bucketBytes)
        let sums = """
            executed \(response.executed), cached \(response.cached), \
            moved \(ByteSize.format(Int64(clamping: response.bytesPulled)))\
            \(served.isEmpty ? "" : " (served by \(served))"), \
            prefetched \(ByteSize.format(Int64(clamping: response.bytesPrefetched))), \
            saved \(ByteSize.format(saved)) (\(kinds)), \
            registries \(ByteSize.format(Int64(clamping: response.registryBytes))), \
            \(bucket > 0 ? "bucket \(ByteSize.format(bucket)), " : "")\
            amplification \(String(format: "%.2f", amplification))
            """
        let attemptsOverflow: TextTable.Overflow = attempts > executed.count ? .below("ATTEMPTS") : .hidden("ATTEMPTS")
        let header = [
            "NODE", "OUTCOME", "TIME", "CPU", "MEMORY", "PULLED", "ATTEMPTS", "STEP", "SHORT OF", "CANDIDATES",
        ]
        let notes = ["STARTS", "CACHE MOUNTS"].enumerated().filter { index, _ in
            rows.contains { !$0[header.count + index].isEmpty }
        }
        let table = TextTable.format(
            header + notes.map(\.element),
            rows.map { row in row.prefix(header.count) + notes.map { row[header.count + $0.offset] } },
            overflowing: notes.map { .below($0.element) }
                + [.below("CANDIDATES"), .below("SHORT OF"), attemptsOverflow, .hidden("PULLED")],
            columns: columns)
        return ["build \(response.ref), coordinator \(response.coordinator)", sums]
            .map { TextTable.paragraph($0, columns: columns) + "\n" }.joined() + table
    }

    /// Formats a candidate, such as `a:0.3s(queue 0.2s, pull 1.2MB)`.
    private static func candidate(_ candidate: Peerbuild_V1_Candidate) -> String {
        let score = String(format: "%.1f", candidate.scoreSeconds)
        let queue = String(format: "%.1f", candidate.queueDelaySeconds)
        return
            "\(candidate.node):\(score)s(queue \(queue)s, pull \(ByteSize.format(Int64(clamping: candidate.bytesToPull))))"
    }
}
