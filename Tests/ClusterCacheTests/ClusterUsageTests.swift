import ClusterModel
import ContentStore
import Interfaces
import Synchronization
import Testing
import Wire

@testable import Cluster
@testable import ClusterCache
@testable import Coordinator
@testable import Daemon
@testable import Gossip
@testable import NodeFixtures

/// Listing and pruning the caches of all nodes through one node.
@Suite(.serialized, .timeLimit(.minutes(3)))
struct ClusterUsageTests {
    /// Returns each node's events in order.
    private static func query(
        _ node: Node, _ request: UsageRequest, at names: [String] = []
    ) async throws -> [String: [UsageEvent]] {
        let events = Mutex<[String: [UsageEvent]]>([:])
        try await node.usage(request, at: names) { name, event in
            events.withLock { $0[name, default: []].append(event) }
        }
        return events.withLock(\.self)
    }

    private static func blobs(_ events: [UsageEvent]?) -> [String] {
        (events ?? []).compactMap {
            if case .record(let usage) = $0, usage.id.hasPrefix("sha256:") { usage.id } else { nil }
        }
    }

    @Test func `one request lists or prunes the caches of all nodes, or of the named ones`() async throws {
        try await TestCluster.with(3) { cluster in
            let blobs = try cluster.nodes.enumerated().map { number, node in
                "\(try node.parts.blobs.put(Array("blob \(number)".utf8)))"
            }
            let all = try await Self.query(cluster.nodes[0], .list(filters: []))
            for number in 0..<3 {
                #expect(Self.blobs(all["n\(number)"]) == [blobs[number]])
                guard case .done(let disk)? = all["n\(number)"]?.last else {
                    Issue.record("n\(number) did not end")
                    continue
                }
                #expect(disk.free > 0 && disk.total >= disk.free)
            }
            let gone = try await Self.query(
                cluster.nodes[0], .prune(GCPolicy()), at: ["n1", "\(cluster.nodes[2].selfID)"])
            #expect(Set(gone.keys) == ["n1", "n2"])
            #expect(Self.blobs(gone["n1"]) == [blobs[1]] && Self.blobs(gone["n2"]) == [blobs[2]])
            let left = try await Self.query(cluster.nodes[2], .list(filters: ["type==regular"]))
            #expect(left.mapValues(Self.blobs) == ["n0": [blobs[0]], "n1": [], "n2": []])
            await #expect(throws: NodeError.self) {
                _ = try await Self.query(cluster.nodes[0], .list(filters: []), at: ["n9"])
            }
        }
    }

    @Test func `a node that resets the usage call does not hide the results of the others`() async throws {
        try await TestCluster.with(2) { cluster in
            await cluster.nodes[1].interceptPeerCalls { _, _, stream in stream.reset() }
            let events = try await Self.query(cluster.nodes[0], .list(filters: []))
            guard case .done? = events["n0"]?.last, case .failed(let reason)? = events["n1"]?.last else {
                Issue.record("\(events)")
                return
            }
            #expect(reason.contains("reset the usage stream"))
        }
    }

    private static func member(_ id: UInt64, _ name: String, _ state: Member.State = .alive) -> Member {
        Member(
            id: PeerID(rawValue: id), bootID: 1, incarnation: 0, state: state,
            metadata: MemberMetadata(name: name, address: PeerAddress(host: "h", port: 1)), load: LoadRecord())
    }

    @Test func `dead nodes are listed unless their name was reused, and nodes that left are not`() throws {
        let members = [
            Self.member(1, "a"), Self.member(2, "b", .dead), Self.member(3, "b"), Self.member(4, "c", .dead),
            Self.member(5, "d", .left), Self.member(6, "a", .suspect),
        ]
        let all = try Node.selectedMembers([], of: members)
        #expect(all.map(\.member.id.rawValue) == [1, 3, 6, 4])
        #expect(all[1].name == "b" && all[3].name == "c" && all[0].name != all[2].name)
        #expect(try Node.selectedMembers(["a"], of: members).count == 2)
        #expect(throws: NodeError.self) { try Node.selectedMembers(["a", "d"], of: members) }
    }
}
