import Cluster
import ClusterModel
import Foundation
import Interfaces
import Logging
import SwiftProtobuf
import Tasks
import Testing

@testable import Daemon
@testable import History
@testable import NodeFixtures

@Suite(.serialized, .timeLimit(.minutes(3))) struct SummaryTests {
    private static let day: Int64 = 86_400_000_000_000
    private let now = UnixTime.now()

    private func record(_ reference: String, in scope: String = "", daysAgo: Int64 = 0) throws -> HistoryEntry {
        var entry = HistoryEntry(reference: reference, created: now - daysAgo * Self.day)
        entry.scope = try #require(CacheScope(scope))
        entry.completed = entry.created + 1
        entry.document = try Peerbuild_V1_SummarizedRecord.with {
            $0.summary.name = "app"
            $0.summary.commit = "commit-of-" + reference
            $0.summary.cpuTime = 7
        }.serializedBytes()
        return entry
    }

    private func withStores(capacity: Int = 100, _ body: (SummaryStore, SummaryStore, String) throws -> Void) throws {
        let root = FileManager.default.temporaryDirectory.path + "/summaries-" + UUID().uuidString
        try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
        defer { try? FileManager.default.removeItem(atPath: root) }
        let stores = ["/a", "/b"].map {
            SummaryStore(path: root + $0, capacity: capacity, logger: Logger(label: "test"))
        }
        try body(stores[0], stores[1], root)
    }

    private func references(in store: SummaryStore, for viewer: BuildViewer = .unrestricted) throws -> [String] {
        try store.builds(.text("commit-of"), for: viewer).map(\.entry.reference).sorted()
    }

    @Test func `a viewer gets nothing of another scope, by any query`() throws {
        try withStores { store, _, _ in
            let records = try [record("own", in: "shop/main"), record("other", in: "bank"), record("root")]
            try store.add(records.compactMap(SummaryStore.entry), at: now)
            let shop = BuildViewer(try #require(CacheScope("shop")))
            #expect(try references(in: store, for: shop) == ["own"])
            #expect(try store.builds(.reference("other"), for: shop).isEmpty)
            #expect(try store.builds(.rows([1, 2, 3]), for: shop).map(\.entry.reference) == ["own"])
            let visible = try store.measurements(of: nil, since: 0, for: shop)
            #expect(visible.map { "\($0.scope) \($0.name) \($1.map(\.cpuTime))" } == ["shop/main app [7]"])
            let bank = BuildProject(scope: records[1].scope, name: "app")
            #expect(try store.measurements(of: bank, since: 0, for: shop).isEmpty)
            #expect(try store.measurements(of: bank, since: 0, for: .unrestricted).keys.map(\.self) == [bank])
        }
    }

    @Test(arguments: 1...10 as ClosedRange<UInt64>)
    func `nodes keep equal summaries in any order, and a flood costs only its own team`(seed: UInt64) throws {
        var random = SplitMix64(seed: seed)
        var records = try (0..<40).map { try record("pr\($0)", in: "shop/pr/\($0)", daysAgo: Int64($0)) }
        records += try [
            record("main", in: "shop/main", daysAgo: 80), record("bank", in: "bank", daysAgo: 89),
            record("old", in: "bank", daysAgo: 92), record("deleted", in: "bank", daysAgo: 3),
        ]
        var tombstone = HistoryEntry(reference: "deleted", created: now)
        tombstone.isDeleted = true
        let entries = (records + [tombstone]).compactMap(SummaryStore.entry)
        try withStores(capacity: 6) { first, second, _ in
            for store in [first, second] {
                for entry in entries.shuffled(using: &random) { try store.add([entry], at: now) }
                #expect(try store.expire(at: now) == 6)
                #expect(try references(in: store) == ["bank", "main", "pr0", "pr1", "pr2"])
            }
            #expect(try first.days() == second.days())
            try first.expire(at: now + 5 * Self.day)
            #expect(try references(in: first) == ["main", "pr0", "pr1", "pr2"])
        }
    }

    @Test func `the summaries that a release has stored are read`() throws {
        try withStores { _, _, root in
            let sample = URL(filePath: #filePath + "/../../Formats/0.4.0.tar.gz").standardized.path
            try Process.run(URL(filePath: "/bin/tar"), arguments: ["-xf", sample, "-C", root]).waitUntilExit()
            let store = SummaryStore(path: root + "/root/history/summaries.sqlite", logger: Logger(label: "test"))
            let reference = try String(contentsOfFile: root + "/expected/reference", encoding: .utf8)
            #expect(try store.builds(.reference(reference), for: .unrestricted).map(\.summary.tags) == [["sample:1"]])
            let project = BuildProject(scope: .root, name: "context (refreshed)")
            #expect(try store.measurements(of: project, since: 0, for: .unrestricted)[project]?.count == 2)
        }
    }

    @Test func `a corrupt file is set aside`() throws {
        try withStores { store, _, root in
            try Data(repeating: 7, count: 9_000).write(to: URL(fileURLWithPath: root + "/a"))
            #expect(throws: BuildError.self) { try store.days() }
            try store.add([record("new")].compactMap(SummaryStore.entry), at: now)
            #expect(try references(in: store) == ["new"] && FileManager.default.fileExists(atPath: root + "/a.corrupt"))
        }
    }

    @Test func `a node says that it lacks summaries until it has read a peer's`() async throws {
        try await TestCluster.with(2) { cluster in
            let (first, second) = (cluster.nodes[0].history, cluster.nodes[1].history)
            let new = SummaryReplication(
                of: second.store, dialer: second.peers.dialer, bucket: nil, logger: Logger(label: "test"))
            #expect(new.missing?.hasSuffix("has not yet read the summaries of other nodes") == true)
            try await new.fetch(from: first.peers.dialer.selfID)
            #expect(new.missing == nil)
        }
    }

    @Test func `a node fetches the summaries and deletions that only its peer has`() async throws {
        try await TestCluster.with(2) { cluster in
            let (first, second) = (cluster.nodes[0].history, cluster.nodes[1].history)
            // Their records have expired.
            let entries = try (0..<2_100).map { try record("b\($0)", daysAgo: $0 < 1_500 ? 3 : Int64($0 % 80)) }
            try first.summaries.store.add(entries.compactMap(SummaryStore.entry), at: now)
            try await second.summaries.fetch(from: first.peers.dialer.selfID)
            func counts() async throws -> [Int] {
                var counts: [Int] = []
                for node in [first, second] {
                    counts += try await node.measurements(of: nil, since: 0, for: .unrestricted).values.map(\.count)
                }
                return counts
            }
            #expect(try await counts() == [2_100, 2_100])

            #expect(try await second.delete("b7"))
            var missed = HistoryEntry(reference: "b8", created: now)
            missed.isDeleted = true
            try first.summaries.store.add([missed], at: now)
            try await first.summaries.fetch(from: second.peers.dialer.selfID)
            try await second.summaries.fetch(from: first.peers.dialer.selfID)
            #expect(try await counts() == [2_098, 2_098])
        }
    }
}
