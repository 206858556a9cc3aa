internal import ArgumentParser
internal import Client
internal import Foundation
internal import GRPCCore
internal import GoFormats
internal import Interfaces
internal import Protos
internal import SwiftProtobuf

/// `peerbuild history`.
struct HistoryCommand: ParsableCommand {
    typealias Record = Moby_Buildkit_V1_BuildHistoryRecord

    static let configuration = CommandConfiguration(
        commandName: "history", abstract: "Show the records of the cluster's builds",
        subcommands: [List.self, Logs.self, Inspect.self])

    /// Enough to read all records from the other nodes.
    private static let timeout = Duration.seconds(120)
    private static let buildHelp: ArgumentHelp = "Reference of the build, or its start (default: the newest build)"

    /// Returns the matching records, newest first.
    static func records(
        at connection: NodeConnection, reference: String = "", filters: [String] = [], limit: Int32
    ) async throws -> [Record] {
        let request = Moby_Buildkit_V1_BuildHistoryRequest.with {
            $0.ref = reference
            $0.filter = filters
            $0.limit = limit
            $0.earlyExit = true
        }
        return try await connection.call("history", timeout: timeout) { connection, options in
            try await connection.control.listenBuildHistory(request, options: options) { response in
                var records: [Record] = []
                for try await part in try response.accepted.get().bodyParts {
                    switch part {
                    case .message(let event): records.append(event.record)
                    case .trailingMetadata(let trailers):
                        for notice in trailers[binaryValues: UnansweredNodes.trailer] {
                            Terminal.printError("peerbuild: " + String(decoding: notice, as: UTF8.self))
                        }
                    }
                }
                return records
            }
        }
    }

    /// Returns the reference that starts with a text; the text itself if none does.
    static func reference(startingWith text: String, at connection: NodeConnection) async throws -> String {
        guard !text.isEmpty, text.allSatisfy({ $0.isASCII && ($0.isLetter || $0.isNumber || "-_".contains($0)) }),
            try await records(at: connection, reference: text, limit: 1).isEmpty
        else { return text }
        let found: [String] = try await records(at: connection, filters: ["ref~=^" + text], limit: 4).map(\.ref)
        guard found.count < 2 else {
            throw CommandError(
                usage:
                    "several builds start with \(text), such as \(found.joined(separator: ", ")); give more of the reference"
            )
        }
        return found.first ?? text
    }

    /// Like `reference(startingWith:)`, but completes only to a random reference, so that `job-1` never names `job-12`.
    static func randomReference(startingWith text: String, at connection: NodeConnection) async throws -> String {
        guard text.wholeMatch(of: /[a-z0-9]{4,24}/) != nil else { return text }
        let whole: String = try await reference(startingWith: text, at: connection)
        return whole.wholeMatch(of: /[a-z0-9]{25}/) == nil ? text : whole
    }

    private static func record(of build: String?, at connection: NodeConnection) async throws -> Record {
        // An empty value, as from an unset shell variable, must not select another build.
        guard build != "" else { throw CommandError(usage: "the reference of the build is empty") }
        let whole: String = try await reference(startingWith: build ?? "", at: connection)
        if let record = try await records(at: connection, reference: whole, limit: 1).first { return record }
        guard let build else { throw CommandError("the history has no builds") }
        throw CommandError("no live node has a record of build \(build); `peerbuild history ls` lists the builds")
    }

    /// `peerbuild history ls`.
    struct List: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "ls", abstract: "List the builds of all nodes, newest first", aliases: ["list"])

        @OptionGroup var node: ConnectionFlags
        @Option(help: "Filter the builds, such as status==error, image==NAME or startedAt>24h") var filter: [String] =
            []
        @Option(help: "List at most this many builds") var limit: Int32 = 50
        @Option(help: "Format the output") var format = OutputFormat.table

        func validate() throws {
            if limit < 1 { throw ValidationError("--limit must be at least 1") }
            for term in filter.flatMap({ $0.matches(of: /(?:^|,)status[=!]=(\w+)/) })
            where !["running", "completed", "error", "canceled"].contains(term.1) {
                throw ValidationError(
                    "--filter: no build has the status \(term.1); use running, completed, error or canceled")
            }
        }

        func run() async throws {
            let found = try await node.withAnyNode { try await records(at: $0, filters: filter, limit: limit) }
            switch format {
            case .json: for record in found { Terminal.printResult(record.json.text) }
            case .table: Terminal.printResult(Self.table(found, now: Date().timeIntervalSince1970))
            }
        }

        static func table(_ records: [Record], now: Double, columns: Int = Terminal.resultColumns) -> String {
            let hasOwners = records.contains { $0.scope != "/" || !$0.identity.isEmpty }
            let rows = records.map { record -> [String] in
                [
                    record.ref, record.name, record.status, TextTable.age(now - record.createdAt.timeIntervalSince1970),
                    record.durationText,
                    record.hasCompletedAt ? "\(record.numCachedSteps)/\(record.numTotalSteps)" : "",
                ] + (hasOwners ? [record.scope, record.identity] : [])
            }
            return TextTable.format(
                ["BUILD", "NAME", "STATUS", "STARTED", "DURATION", "CACHED"]
                    + (hasOwners ? ["SCOPE", "IDENTITY"] : []),
                rows, overflowing: [.hidden("CACHED"), .below("NAME"), .below("IDENTITY"), .below("SCOPE")],
                columns: columns)
        }
    }

    /// `peerbuild history logs`.
    struct Logs: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "logs", abstract: "Print the log of a build, and follow it while the build runs",
            discussion: "Unlike `peerbuild attach`, it writes to standard output, and succeeds for a failed build.")

        @OptionGroup var node: ConnectionFlags
        @Option(help: "Set the type of progress output") var progress = Progress.plain
        @Argument(help: buildHelp) var build: String?

        enum Progress: String, ExpressibleByArgument, CaseIterable { case plain, rawjson }

        func run() async throws {
            try await Self.print(of: build, as: progress == .plain ? .plain : .rawjson, at: node)
        }

        static func print(of build: String?, as mode: ProgressMode, at node: ConnectionFlags) async throws {
            let display = ProgressDisplay(
                mode.printer(isTerminal: false, columns: Terminal.columns), write: Terminal.writeResult)
            try await node.withAnyNode { connection in
                let build = AttachedBuild(reference: try await record(of: build, at: connection).ref)
                async let _: Void = display.draw()
                try await build.log(at: connection) {
                    Terminal.printError("peerbuild: \($0)")
                } report: {
                    await display.show($0)
                }
            }
            await display.finish()
        }
    }

    /// `peerbuild history inspect`.
    struct Inspect: AsyncParsableCommand {
        static let configuration = CommandConfiguration(
            commandName: "inspect", abstract: "Show the options, the outputs and the error of a build")

        @OptionGroup var node: ConnectionFlags
        @Option(help: "Format the output") var format = OutputFormat.table
        @Argument(help: buildHelp) var build: String?

        func run() async throws {
            let found: Record = try await node.withAnyNode { connection in
                var found: Record = try await record(of: build, at: connection)
                // A record gets its counts when the build ends.
                if !found.hasCompletedAt, let steps = await connection.report(of: found.ref)?.vertices {
                    found.numTotalSteps = Int32(clamping: steps.count)
                    found.numCompletedSteps = Int32(clamping: steps.count { $0.outcome != "unfinished" })
                    found.numCachedSteps = Int32(clamping: steps.count { $0.outcome.hasPrefix("cached") })
                }
                return found
            }
            Terminal.printResult(format == .json ? found.json.text : Self.text(found))
        }

        static func text(_ record: Record) -> String {
            func pairs(_ values: [String: String]) -> [String] { values.map { "\($0)=\($1)" }.sorted() }
            let total: String = record.hasCompletedAt ? "\(record.numTotalSteps)" : "at least \(record.numTotalSteps)"
            let steps = "\(record.numCompletedSteps) of \(total) completed, \(record.numCachedSteps) cached"
            var fields = [
                ("Build", record.ref), ("Name", record.name), ("Status", record.status),
                ("Error", record.error.message), ("Started", record.createdAt.text), ("Duration", record.durationText),
                ("Steps", steps), ("Warnings", record.numWarnings > 0 ? "\(record.numWarnings)" : ""),
                ("Scope", record.scope), ("Identity", record.identity), ("Pinned", record.pinned ? "yes" : ""),
                ("Frontend", record.frontend),
            ]
            fields += pairs(record.frontendAttrs).map { ("Option", $0) }
            fields += record.exporters.map {
                ("Output", (["type=" + $0.type] + pairs($0.attrs)).joined(separator: ","))
            }
            fields += record.images.map { ("Image", $0) }
            return TextTable.fields(fields)
        }
    }
}

extension HistoryCommand.Record {
    fileprivate var name: String { exporterResponse["peerbuild.name"] ?? "" }
    fileprivate var scope: String { exporterResponse["peerbuild.scope"] ?? "/" }
    fileprivate var identity: String { exporterResponse["peerbuild.identity"] ?? "" }
    fileprivate var images: [String] { result.results.sorted { $0.key < $1.key }.map(\.value.digest) }

    /// Empty while the build runs.
    fileprivate var durationText: String {
        guard hasCompletedAt else { return "" }
        let seconds = max(0, completedAt.timeIntervalSince1970 - createdAt.timeIntervalSince1970)
        return GoDuration.format(.milliseconds(100) * (Int(exactly: (seconds * 10).rounded()) ?? 0))
    }

    /// Scripts rely on the field names.
    var json: JSONValue {
        JSONValue([
            "ref": ref, "name": name, "status": status, "error": hasError ? error.message : nil,
            "createdAt": createdAt.text, "completedAt": hasCompletedAt ? completedAt.text : nil,
            "totalSteps": Int(numTotalSteps), "completedSteps": Int(numCompletedSteps),
            "cachedSteps": Int(numCachedSteps), "warnings": Int(numWarnings), "scope": scope, "identity": identity,
            "pinned": pinned, "frontend": frontend, "options": JSONValue(sorting: frontendAttrs), "images": images,
            "outputs": exporters.map { JSONValue(["type": $0.type, "attributes": JSONValue(sorting: $0.attrs)]) },
        ])
    }
}
