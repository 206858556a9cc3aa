internal import ArgumentParser
internal import Client
internal import GoFormats
internal import Protos
internal import SwiftProtobuf
internal import Testing

@testable internal import PeerBuild

/// The reports of `du` and `prune` for several nodes.
struct UsageReportTests {
    private static func record(_ id: String, size: Int64, inUse: Bool = false) -> Moby_Buildkit_V1_UsageRecord {
        .with {
            $0.id = id
            $0.recordType = "regular"
            $0.size = size
            $0.inUse = inUse
            $0.description_p = "RUN make"
        }
    }

    /// Interleaved responses from two nodes, from one that fails midway, and from one that is dead.
    private static let report = {
        var report = UsageReport()
        let events: [Peerbuild_V1_NodeUsage] = [
            .with { ($0.node, $0.record) = ("b", record("x", size: 2_000)) },
            .with { ($0.node, $0.record) = ("a", record("y", size: 1_000)) },
            .with { ($0.node, $0.record) = ("a", record("z", size: 500, inUse: true)) },
            .with { ($0.node, $0.error) = ("b", "it said nothing for 30 s") },
            .with { ($0.node, $0.absence) = ("c", "it is dead") },
            .with { ($0.node, $0.done.free, $0.done.total) = ("a", 7_000, 9_000) },
        ]
        let ended = events.map { report.apply($0)?.node }
        return (report, ended)
    }()

    @Test func `a node's report is complete after its final response of any kind`() {
        #expect(Self.report.1 == [nil, nil, nil, "b", "c", "a"])
    }

    @Test func `the tables show the node on each line, and the total of all responses`() {
        let report = Self.report.0
        let lines = report.recordTable(now: 0).split(separator: "\n").map { $0.split(separator: " ").prefix(5) }
        #expect(
            lines.dropFirst() == [
                ["a", "y", "regular", "true", "1.0kB"], ["a", "z", "regular", "false", "500B"],
                ["b", "x", "regular", "true", "2.0kB"],
            ])
        let nodes = report.nodeTable(.kept).split(separator: "\n").dropFirst().map { $0.split(separator: " ") }
        #expect(
            nodes == [["a", "2", "1.5kB", "1.0kB", "7.0kB"], ["b", "1", "2.0kB", "2.0kB", "-"], ["Total:", "3.5kB"]])
        #expect(report.nodeTable(.removed).contains("REMOVED"))
    }

    @Test func `the JSON output has one line per node`() throws {
        let node = try #require(Self.report.0.nodes["a"])
        #expect(
            try node.json.jsonLine().hasPrefix(
                #"{"diskFree":7000,"diskSize":9000,"node":"a","reclaimable":1000,"records":[{"#))
        let failed = try #require(Self.report.0.nodes["c"])
        let line = try failed.json.jsonLine()
        #expect(line.contains(#""absence":"it is dead""#) && !line.contains("error"))
    }

    @Test func `du and prune select all nodes by default`() throws {
        #expect(try DiskUsageCommand.parse([]).nodes.node == [])
        #expect(try PruneCommand.parse(["--node", "a", "--node", "b", "--all"]).nodes.node == ["a", "b"])
    }
}
