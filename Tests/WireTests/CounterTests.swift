import ClusterKeys
import ClusterModel
import Sodium
import Testing

@testable import Wire

extension PeerLinks {
    /// Sends a message that `send` would refuse, as a hostile holder of the key could.
    fileprivate func sendUnchecked(_ message: [UInt8]) {
        for entry in streams.values {
            _ = entry.link.machine.streams.send(message, on: entry.id)
            entry.link.pump(in: self)
        }
    }
}

/// Failures are counted by cause and logged once a minute.
@Suite struct CounterTests {
    @Test func `datagrams from a clone of this node are counted and logged`() async throws {
        let keys = ClusterKeyRing(primary: try .generate())
        let identity = try NodeIdentity.generate()
        let original = try await TestNode.start(keys: keys, identity: identity)
        let clone = try await TestNode.start(keys: keys, identity: identity)
        for _ in 0..<3 { try await clone.links.sendDatagram([1], to: original.address) }
        await eventually("counted") { await original.links.counters().dropped(.cloned) == 3 }
        #expect(await original.links.counters().datagramsIn == 0)
        #expect(original.log.count(containing: "root directory was copied") == 1)
        await clone.stop()
        await original.stop()
    }

    @Test func `packets from before their sender's restart are counted`() async throws {
        let keys = ClusterKeyRing(primary: try .generate())
        let identity = try NodeIdentity.generate()
        let receiver = try await TestNode.start(keys: keys)
        let later = try await TestNode.start(keys: keys, identity: identity) {
            $0.bootID = BootID.make(unixSeconds: 2_000)
        }
        let earlier = try await TestNode.start(keys: keys, identity: identity)
        try await later.links.sendDatagram([1], to: receiver.address)
        await eventually("the newer boot is heard") { await receiver.links.counters().datagramsIn == 1 }
        for _ in 0..<2 { try await earlier.links.sendDatagram([2], to: receiver.address) }
        await eventually("counted") { await receiver.links.counters().dropped(.staleBoot) == 2 }
        #expect(receiver.log.count(containing: "before their sender's restart") == 1)
        for node in [receiver, later, earlier] { await node.stop() }
    }

    @Test func `an oversized message closes the link and is counted`() async throws {
        try await withPair { left, right in
            let stream = try await left.links.open("echo", to: right.address, expecting: nil)
            try await stream.send([1])
            #expect(try await stream.receive() == [1])
            await left.links.sendUnchecked([UInt8](repeating: 0, count: PeerStreamLimits.messageBytesMax + 1))
            await eventually("counted") { await right.links.counters().linksViolated == 1 }
            #expect(right.log.count(containing: "message longer than") == 1)
            await #expect(throws: WireError.self) { _ = try await stream.receive() }
        }
    }

    @Test func `datagrams are counted with their packet sizes, including those that the kernel refuses`()
        async throws
    {
        try await withPair { left, right in
            try await left.links.sendDatagram([1, 2, 3], to: right.address)
            await eventually("it is there") { await right.links.counters().datagramsIn == 1 }
            // The first packet is padded, and the reply to it is bound.
            try await right.links.sendDatagram([4], to: left.address)
            await eventually("the answer is there") { await left.links.counters().datagramsIn == 1 }
            let (near, far) = (await left.links.counters(), await right.links.counters())
            #expect(near.datagramsOut == 1 && near.datagramBytesOut == 1_200 && near.datagramBytesIn == 53)
            #expect(far.datagramsOut == 1 && far.datagramBytesOut == 53 && far.datagramBytesIn == 1_200)
            let isTaken = try await left.links.sendDatagram([1], to: PeerAddress(host: "nobody", port: 1))
            #expect(!isTaken)
            let after = await left.links.counters()
            #expect(after.datagramsUnsent == 1 && after.datagramsOut == 1)
        }
    }

    @Test func `an unvalidated address gets as many bytes as it sent, including the envelope`() async throws {
        try await withPair { left, right in
            try await left.links.sendDatagram([1], to: right.address)
            await eventually("it is there") { await right.links.counters().datagramsIn == 1 }
            let remainingBytes = 1_200 - DatagramCipher.overhead
            try await right.links.sendDatagram([UInt8](repeating: 1, count: remainingBytes + 1), to: left.address)
            #expect(await right.links.counters().dropped(.unvalidated) == 1)
            #expect(await right.links.counters().datagramsOut == 0)
            try await right.links.sendDatagram([UInt8](repeating: 1, count: remainingBytes), to: left.address)
            try await right.links.sendDatagram([1], to: left.address)
            #expect(await right.links.counters().dropped(.unvalidated) == 2)
            await eventually("what was allowed is there") { await left.links.counters().datagramsIn == 1 }
            // A reply to a bound packet validates the address.
            try await left.links.sendDatagram([2], to: right.address)
            await eventually("proved") { await right.links.counters().datagramsIn == 2 }
            try await right.links.sendDatagram([UInt8](repeating: 1, count: 4_000), to: left.address)
            await eventually("as much as it likes") { await left.links.counters().datagramsIn == 2 }
            #expect(await right.links.counters().dropped(.unvalidated) == 2)
        }
    }

    @Test func `a key mismatch is reported once per peer in two seconds`() async throws {
        let (notices, feed) = AsyncStream.makeStream(of: KeyMismatch.self)
        let keys = PeerKeyTracker(notices: feed)
        let (key, sealing) = (try ClusterKey.generate().fingerprint, try ClusterKey.generate().fingerprint)
        let now = ContinuousClock.now
        for (peer, second) in [(1, 0), (1, 1), (2, 1), (1, 2)] as [(UInt64, Int)] {
            keys.recordMismatch(
                key, of: PeerID(rawValue: peer), at: PeerAddress(host: "127.0.0.1", port: UInt16(peer)),
                sealing: sealing, now: now + .seconds(second))
        }
        feed.finish()
        let reported = await notices.reduce(into: []) { $0.append($1.peer.rawValue) }
        #expect(reported == [1, 2, 1])
    }

    @Test func `a cause is logged once a minute, with the number of suppressed lines`() {
        var log = RateLimitedLog<Int>()
        let start = ContinuousClock.now
        var lines: [UInt64?] = []
        for second in [0, 1, 59, 60, 61] { lines.append(log.due(7, at: start + .seconds(second))) }
        #expect(lines == [0, nil, nil, 2, nil])
        let other = log.due(8, at: start + .seconds(61))
        #expect(other == 0)
    }
}
