import ClusterModel
import Sodium
import Testing

@testable import Wire

/// Boot IDs that change at run time, when a node reclaims its identity from a clone.
@Suite(.serialized) struct BootTests {
    private static let later = BootID.make(unixSeconds: 2_000)

    /// The boot ID of the link that new streams to a peer use.
    private static func boot(of peer: PeerID, at node: TestNode) async -> UInt64? {
        await node.links.linkBoot(of: peer)
    }

    @Test func `a higher boot ID closes the old links at both ends, and new links carry it`() async throws {
        try await withPair { left, right in
            let peer = left.links.peerID
            let stream = try await left.links.open("echo", to: right.address, expecting: nil)
            try await stream.send([1])
            #expect(try await stream.receive() == [1])
            let before = try #require(await Self.boot(of: peer, at: right))
            await left.links.advanceBootID(before)
            #expect(await left.links.counters().linksBroken == 0, "it has to be higher")

            await left.links.advanceBootID(Self.later)
            await #expect(throws: WireError.self) { _ = try await stream.receive() }
            await eventually("the other end is closed") { await Self.boot(of: peer, at: right) == nil }
            let again = try await left.links.open("echo", to: right.address, expecting: nil)
            try await again.send([2])
            #expect(try await again.receive() == [2])
            #expect(await Self.boot(of: peer, at: right) == Self.later)
        }
    }

    @Test func `datagrams carry the new boot ID, and those bound to it are accepted`() async throws {
        try await withPair { left, right in
            try await left.links.sendDatagram([1], to: right.address)
            let first = try #require(await right.links.datagrams.next())
            await left.links.advanceBootID(Self.later)
            try await left.links.sendDatagram([2], to: right.address)
            let second = try #require(await right.links.datagrams.next())
            #expect(first.senderBootID < Self.later && second.senderBootID == Self.later)
            try await right.links.sendDatagram([3], to: second.source)
            #expect(await left.links.datagrams.next()?.bytes == [3])
            #expect(await left.links.counters().datagramDrops.isEmpty)
        }
    }

    @Test func `links to an earlier boot are closed when a later one is known, and get no new streams`() async throws {
        let keys = ClusterKeyRing(primary: try .generate())
        let identity = try NodeIdentity.generate()
        let member = try await TestNode.start(keys: keys)
        let original = try await TestNode.start(keys: keys, identity: identity)
        let copy = try await TestNode.start(keys: keys, identity: identity) { $0.bootID = Self.later }
        let peer = original.links.peerID
        let stream = try await member.links.open("mute", to: original.address, expecting: peer)
        await member.links.know(peer, bootID: Self.later, at: copy.address)
        await #expect(throws: WireError.self) { _ = try await stream.receive() }

        // The original can still call, but calls to its node ID reach the later boot.
        let question = try await original.links.open("echo", to: member.address, expecting: nil)
        try await question.send([1])
        #expect(try await question.receive() == [1])
        #expect(await Self.boot(of: peer, at: member) == nil)
        let work = try await member.links.open("echo", to: copy.address, expecting: peer)
        try await work.send([2])
        #expect(try await work.receive() == [2])
        #expect(await Self.boot(of: peer, at: member) == Self.later)
        for node in [member, original, copy] { await node.stop() }
    }

    @Test func `a datagram of an earlier boot is delivered once a second, so that it can be answered`() async throws {
        let keys = ClusterKeyRing(primary: try .generate())
        let identity = try NodeIdentity.generate()
        let receiver = try await TestNode.start(keys: keys)
        let original = try await TestNode.start(keys: keys, identity: identity)
        let copy = try await TestNode.start(keys: keys, identity: identity) { $0.bootID = Self.later }
        try await copy.links.sendDatagram([1], to: receiver.address)
        #expect(await receiver.links.datagrams.next()?.bytes == [1])
        for _ in 0..<3 { try await original.links.sendDatagram([2], to: receiver.address) }
        await eventually("counted") { await receiver.links.counters().dropped(.staleBoot) == 3 }
        try await copy.links.sendDatagram([4], to: receiver.address)
        let second = try #require(await receiver.links.datagrams.next())
        #expect(await receiver.links.datagrams.next()?.bytes == [4])
        #expect(second.source == original.address && second.senderBootID < Self.later)
        try await receiver.links.sendDatagram([3], to: second.source)
        #expect(await original.links.datagrams.next()?.bytes == [3])
        for node in [receiver, original, copy] { await node.stop() }
    }

    @Test func `a datagram of an earlier boot does not replace the node at an address`() {
        var validator = AddressValidator()
        let now = ContinuousClock.now
        let (address, unknown) = (PeerAddress(host: "10.0.0.9", port: 1), PeerAddress(host: "10.0.0.8", port: 1))
        let (later, earlier) = (
            DatagramCipher.Receiver(node: 4, bootID: 2), DatagramCipher.Receiver(node: 4, bootID: 1)
        )
        let other = DatagramCipher.Receiver(node: 5, bootID: 1)
        for resident in [later, other] {
            validator.recordReceived(resident, at: address, bytes: 80, isBound: true, now: now)
            let mayAnswer = validator.recordStale(earlier, at: address, bytes: 80, now: now)
            #expect(!mayAnswer)
            #expect(validator.permit(1_000, to: address, now: now) == .bound(resident))
        }
        let mayAnswer = validator.recordStale(earlier, at: unknown, bytes: 80, now: now)
        #expect(mayAnswer)
        #expect(validator.permit(81, to: unknown, now: now) == .withheld)
        #expect(validator.permit(80, to: unknown, now: now) == .bound(earlier))
    }
}

extension PeerLinks {
    fileprivate func linkBoot(of peer: PeerID) -> UInt64? { table.link(to: peer)?.bootID }
}
