import ClusterModel
import Foundation
import Testing

@testable import Cluster
@testable import Daemon
@testable import Gossip
@testable import Login
@testable import NodeFixtures

/// What a node keeps outside its root directory, and what it waits for after a restart.
@Suite(.serialized, .timeLimit(.minutes(1)))
struct RevocationGateTests {
    /// One start of the first node of a cluster, with a root directory of its own.
    private struct Start {
        let root: String
        let maps: ReplicatedMaps
        let identities: RevokedIdentities
        let gate: RevocationGate

        init(
            _ name: String, of cluster: TestCluster, authorities: [String] = ["AAAA"], remembering: [String] = [],
            isBucketRead: (@Sendable () -> Bool)? = nil
        ) throws {
            let node: Node = cluster.nodes[0]
            root = cluster.root + "/" + name
            try FileManager.default.createDirectory(atPath: root, withIntermediateDirectories: true)
            let bundle: [String] = authorities.map { "-----BEGIN CERTIFICATE-----\n\($0)\n-----END CERTIFICATE-----\n" }
            try Data(bundle.joined().utf8).write(to: URL(filePath: root + ".pem"))
            let outside: RevocationDirectory = RevocationDirectory(
                path: cluster.root + "/outside", authorityFile: root + ".pem", clusterName: "c", nodeName: "n")
            maps = ReplicatedMaps(
                storage: RevocationKeepingStorage(root: MapDirectory(root: root), outside: outside),
                dialer: node.cluster, seed: 0, jobs: node.jobs, logger: node.logger)
            identities = try RevokedIdentities(
                maps: maps, authenticatesClients: true, seedTimeout: .zero, remembersPeers: false, logger: node.logger)
            let remembered: [MemberSnapshot] = remembering.map {
                MemberSnapshot(id: PeerID(rawValue: 7), name: $0, address: node.peers.address)
            }
            gate = RevocationGate(
                identities: identities, root: root, outside: outside, remembered: remembered, dialer: node.cluster,
                isBucketRead: isBucketRead, logger: node.logger)
        }

        /// Runs the gate until it is open, and stops it.
        func pass(after action: () throws -> Void = {}) async throws {
            let running: Task<Void, Never> = Task { [gate] in await gate.run() }
            defer { running.cancel() }
            try action()
            try await TestCluster.wait("the gate opens") { gate.isOpen }
            running.cancel()
            await running.value
            await gate.stop(leaving: true)
        }
    }

    @Test func `revoked identities survive an empty root and a second CA, and stay with their CA`() async throws {
        try await TestCluster.with(1) { cluster in
            _ = try await Start("first", of: cluster).identities.set("ci", isRevoked: true)
            #expect(try Start("unrelated", of: cluster, authorities: ["BBBB"]).identities.names == [])
            let both: Start = try Start("both", of: cluster, authorities: ["CCCC", "AAAA"])
            await both.maps.start()
            let replaced: Start = try Start("replaced", of: cluster, authorities: ["CCCC"])
            #expect(replaced.identities.names == ["ci"])
            _ = try await replaced.identities.set("ci", isRevoked: false)
            #expect(try Start("restored", of: cluster, authorities: ["AAAA", "CCCC"]).identities.names == [])
        }
    }

    @Test func `a revocation that cannot be kept outside the root is in effect, and is reported`() async throws {
        try await TestCluster.with(1) { cluster in
            try Data().write(to: URL(filePath: cluster.root + "/outside"))
            let start: Start = try Start("first", of: cluster)
            await #expect(throws: RevocationDirectory.WriteError.self) {
                try await start.identities.set("ci", isRevoked: true)
            }
            #expect(start.identities.revokes("ci"))
        }
    }

    @Test func `a restarted node has a former member's revocations when it opens`() async throws {
        try await TestCluster.with(2) { cluster in
            let start: Start = try Start("first", of: cluster, remembering: ["n1"])
            _ = try await cluster.nodes[1].revocations.set("ci", isRevoked: true)
            #expect(!start.gate.isOpen)
            try await start.pass()
            #expect(start.identities.revokes("ci"))
            #expect(try !Start("emptied", of: cluster).gate.isOpen)
        }
    }

    @Test func `only an administrator ends the wait for members that are gone, and does so once`() async throws {
        try await TestCluster.with(1) { cluster in
            let start: Start = try Start("first", of: cluster, remembering: ["gone"])
            #expect(!start.gate.isOpen)
            try await start.pass { try Data().write(to: URL(filePath: start.root + "/" + Node.resumeFile)) }
            #expect(try Start("first", of: cluster, remembering: ["gone"]).gate.isOpen)
        }
    }

    @Test func `the bucket ends the wait, and only a node that has run before waits for it`() async throws {
        try await TestCluster.with(1) { cluster in
            let first: Start = try Start("first", of: cluster, isBucketRead: { false })
            #expect(first.gate.isOpen)
            try await first.pass()
            let second: Start = try Start("first", of: cluster, isBucketRead: { true })
            #expect(!second.gate.isOpen)
            try await second.pass()
        }
    }

    @Test(arguments: [Member.State.left, .dead])
    func `a member counts unless it has left in order`(state: Member.State) async throws {
        try await TestCluster.with(2) { cluster in
            let start: Start = try Start("first", of: cluster)
            var member: Member = try #require(cluster.nodes[0].cluster.livePeers.first)
            await start.gate.memberChanged(MemberChange(kind: .joined, member: member))
            member.state = state
            await start.gate.memberChanged(MemberChange(kind: state == .left ? .left : .died, member: member))
            await start.gate.stop(leaving: true)
            #expect(try Start("first", of: cluster).gate.isOpen == (state == .left))
        }
    }

    @Test func `a new node does not stand in for the former members`() {
        let former: FormerMembers = FormerMembers([.init(id: PeerID(rawValue: 1), name: "a")])
        #expect(!former.vouches(.init(id: PeerID(rawValue: 2), name: "new")))
        #expect(former.vouches(.init(id: PeerID(rawValue: 2), name: "a")))
        #expect(former.vouches(.init(id: PeerID(rawValue: 1), name: "renamed")))
    }

    @Test(arguments: [#"{"entries":[{"name":"ci","generation":9,"isRevoked":true}]}"#, "{"])
    func `a root directory with a list from before 0.2.0 is refused`(list: String) async throws {
        try await TestCluster.with(1) { cluster in
            let node: Node = cluster.nodes[0]
            var settings: NodeConfiguration = node.settings
            settings.root = cluster.root
            try Data(list.utf8).write(to: URL(filePath: cluster.root + "/revocations.json"))
            let old: NodeConfiguration = settings
            await #expect(throws: NodeError.self) { _ = try await Node(old, logger: node.logger) }
        }
    }
}
