internal import ArgumentParser
internal import Client
internal import Foundation
internal import GoFormats
internal import Protos
internal import SwiftProtobuf

/// `peerbuild explain`.
struct ExplainCommand: AsyncParsableCommand {
    static let configuration = CommandConfiguration(
        commandName: "explain", abstract: "Show the time, the size and the node of each step of a build")

    @OptionGroup var node: ConnectionFlags
    @Option(help: "Format the output") var format = OutputFormat.table
    @Flag(help: "Also show the scheduler's scores and the transfers") var verbose: Bool = false
    @Argument(help: "Reference of the build, or its start (default: the one that finished last)") var build: String?

    func run() async throws {
        let response: Peerbuild_V1_ExplainResponse = try await node.withAnyNode { connection in
            func explain(_ reference: String) async throws -> Peerbuild_V1_ExplainResponse {
                let request: Peerbuild_V1_ExplainRequest = .with {
                    $0.ref = reference
                    $0.sizes = true
                }
                return try await connection.call("explain") { try await $0.cluster.explain(request, options: $1) }
            }
            // A node knows its own builds without asking its peers, of which some may hang.
            do { return try await explain(build ?? "") } catch {
                let whole: String = try await HistoryCommand.reference(startingWith: build ?? "", at: connection)
                guard whole != build ?? "" else { throw error }
                return try await explain(whole)
            }
        }
        Terminal.printResult(format == .json ? try response.jsonString() : Self.table(response, isVerbose: verbose))
    }

    private typealias Column = (header: String, cell: (Peerbuild_V1_VertexReport) -> String)

    static func table(
        _ response: Peerbuild_V1_ExplainResponse, isVerbose: Bool = false, columns: Int = Terminal.resultColumns
    ) -> String {
        var all: [Column] = [
            ("NODE", \.node), ("OUTCOME", \.outcome),
            ("TIME", { String(format: "%.1fs", $0.seconds) + ($0.onCriticalPath ? "*" : "") }),
            ("CPU", { $0.cpuSeconds > 0 ? String(format: "%.1fs", $0.cpuSeconds) : "" }),
            ("MEMORY", { $0.peakMemoryBytes > 0 ? ReportText.size($0.peakMemoryBytes) : "" }),
            ("ADDED", { $0.hasBytesAdded ? ReportText.size($0.bytesAdded) : "" }),
            ("CHANGE", { $0.bytesChange != 0 ? ReportText.change($0.bytesChange) : "" }),
            ("FILES", { $0.hasFilesAdded ? "\($0.filesAdded)" : "" }),
        ]
        if isVerbose { all += [("PULLED", { ReportText.size($0.bytesPulled) }), ("ATTEMPTS", { "\($0.attempts)" })] }
        all.append(("STEP", { ScreenText.cut($0.name, to: columns) }))
        var notes: [Column] = [
            ("STATE", { $0.hasRunning ? state($0.running) : "" }),
            (
                "STARTS",
                { $0.starts.count > 1 ? $0.starts.map { "\($0.node) (\($0.cause))" }.joined(separator: ", ") : "" }
            ),
            ("CACHE MOUNTS", { $0.starts.last?.cacheMounts.joined(separator: "; ") ?? "" }),
            ("SHORT OF", { $0.shortOf.joined(separator: ", ") }),
        ]
        if isVerbose {
            notes.append(
                (
                    "CANDIDATES",
                    { $0.candidates.sorted { $0.scoreSeconds < $1.scoreSeconds }.map(candidate).joined(separator: " ") }
                ))
        }
        let shown: [Column] = (all + notes).filter { column in response.vertices.contains { !column.cell($0).isEmpty } }
        let table: String = TextTable.format(
            shown.map(\.header), response.vertices.map { vertex in shown.map { $0.cell(vertex) } },
            overflowing: notes.map { .below($0.header) } + [
                .hidden("PULLED"), .hidden("ATTEMPTS"), .hidden("FILES"), .below("CHANGE"),
            ],
            columns: columns)
        let previous: String = response.previous.isEmpty ? "" : ", sizes compared with \(response.previous)"
        let times: String =
            "total \(ReportText.time(response.seconds)), critical path (*) \(ReportText.time(response.criticalPathSeconds)), "
            + "export \(ReportText.time(response.exportSeconds))"
        let heading: [String] = [
            times, "build \(response.ref), coordinator \(response.coordinator)\(previous)",
            isVerbose ? transfers(of: response) : "executed \(response.executed), cached \(response.cached)",
        ]
        return
            (heading.flatMap { ReportText.lines($0, columns: columns) } + [table]
            + ReportText.notes(response.notes, columns: columns))
            .joined(separator: "\n")
    }

    /// Says whether a step works or waits.
    private static func state(_ step: Peerbuild_V1_RunningStep) -> String {
        let programs: String = step.programs.isEmpty ? "" : step.programs.joined(separator: ", ") + "; "
        let age: String = TextTable.span(step.silentSeconds)
        let output: String =
            step.lastOutput.isEmpty ? "no output for \(age)" : "last output \(age) ago: \(step.lastOutput)"
        return programs + String(format: "%.1f", step.cpus) + " CPUs, \(ReportText.size(step.memoryBytes)); " + output
    }

    private static func transfers(of response: Peerbuild_V1_ExplainResponse) -> String {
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
        return """
            executed \(response.executed), cached \(response.cached), \
            moved \(ByteSize.format(Int64(clamping: response.bytesPulled)))\
            \(served.isEmpty ? "" : " (served by \(served))"), \
            prefetched \(ByteSize.format(Int64(clamping: response.bytesPrefetched))), \
            saved \(ByteSize.format(saved)) (\(kinds)), \
            registries \(ByteSize.format(Int64(clamping: response.registryBytes))), \
            \(bucket > 0 ? "bucket \(ByteSize.format(bucket)), " : "")\
            amplification \(String(format: "%.2f", amplification))
            """
    }

    /// Formats a candidate, such as `a:0.3s(queue 0.2s, pull 1.2MB)`.
    private static func candidate(_ candidate: Peerbuild_V1_Candidate) -> String {
        let score = String(format: "%.1f", candidate.scoreSeconds)
        let queue = String(format: "%.1f", candidate.queueDelaySeconds)
        return
            "\(candidate.node):\(score)s(queue \(queue)s, pull \(ByteSize.format(Int64(clamping: candidate.bytesToPull))))"
    }
}
