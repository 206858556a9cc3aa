import ClusterKeys
import ClusterModel
import Sodium
import Testing

@testable import Wire

@Suite struct `A retired key` {
    private let old: ClusterKey
    private let new: ClusterKey

    init() throws {
        old = try .generate()
        new = try .generate()
    }

    private func rotated(members: [TestNode], graceSeconds: UInt64 = 3_600) throws -> ClusterKeyRing {
        var ring = ClusterKeyRing(primary: new, others: [old])
        try ring.remove(
            old.fingerprint, graceSeconds: graceSeconds, now: PeerLinks.unixSeconds,
            members: members.map(\.links.peerID))
        return ring
    }

    private func startWithOldKey() async throws -> TestNode {
        try await TestNode.start(keys: ClusterKeyRing(primary: old))
    }

    private static func echoes(_ dialer: TestNode, _ listener: TestNode) async -> Bool {
        do {
            let stream = try await dialer.links.open("echo", to: listener.address, expecting: nil)
            try await stream.send([1])
            return try await stream.receive() == [1]
        } catch {
            return false
        }
    }

    @Test(arguments: [UInt64(0), 3_600]) func `links admit only former members, during the grace period`(
        _ graceSeconds: UInt64
    ) async throws {
        let member = try await startWithOldKey()
        let stranger = try await startWithOldKey()
        let node = try await TestNode.start(keys: try rotated(members: [member], graceSeconds: graceSeconds))
        #expect(await Self.echoes(member, node) == (graceSeconds > 0))
        #expect(await !Self.echoes(stranger, node))
        // A dialer tries its keys in turn.
        for _ in 0..<4 { #expect(await !Self.echoes(node, stranger)) }
        #expect(node.log.count(containing: "was no member when that key was retired") == (graceSeconds > 0 ? 1 : 0))
        for each in [member, stranger, node] { await each.stop() }
    }

    @Test func `its datagrams are never delivered, and only a former member's start an exchange of keys`() async throws
    {
        let member = try await startWithOldKey()
        let stranger = try await startWithOldKey()
        let node = try await TestNode.start(keys: try rotated(members: [member]))
        try await stranger.links.sendDatagram([1], to: node.address)
        await eventually("dropped") { await node.links.counters().dropped(.retiredKey) == 1 }
        try await member.links.sendDatagram([1], to: node.address)
        let notice = await node.links.keyMismatches.first { _ in true }
        #expect(notice == KeyMismatch(peer: member.links.peerID, address: member.address))
        #expect(await node.links.counters().datagramsUnderRetiredKey == 1)
        #expect(await node.links.counters().datagramsIn == 0)
        for each in [member, stranger, node] { await each.stop() }
    }

    @Test func `a node that learns of a rotation drops the strangers that it had admitted`() async throws {
        let member = try await startWithOldKey()
        let stranger = try await startWithOldKey()
        let returning = try await startWithOldKey()
        for peer in [member, stranger] { #expect(await Self.echoes(peer, returning)) }
        try await returning.links.replaceKeys(try rotated(members: [member, returning]))
        #expect(await returning.links.linkReports().map(\.peer) == [member.links.peerID])
        for each in [member, stranger, returning] { await each.stop() }
    }
}
