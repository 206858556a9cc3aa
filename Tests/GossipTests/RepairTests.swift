import ClusterModel
import Testing

@testable import Gossip

/// Anti-entropy between two tables that differ.
struct RepairTests {
    private static let two = PeerID(rawValue: 2)

    private func records(_ effects: [Membership.Effect]) throws -> [GossipRecord] {
        try effects.flatMap { effect -> [GossipRecord] in
            guard case .send(let bytes, _) = effect else { return [] }
            return try GossipCodec.decode(bytes)
        }
    }

    private func exchanges(_ effects: [Membership.Effect]) -> [PeerAddress] {
        effects.compactMap { if case .exchange(_, let address, _, _) = $0 { address } else { nil } }
    }

    private static func ping(_ hash: UInt64, up: UInt16) -> GossipRecord {
        .ping(ProbePayload(number: 7, stateHash: hash, upCount: up, mapRoot: 0, load: LoadRecord()))
    }

    private static func ack(_ hash: UInt64, up: UInt16) -> GossipRecord {
        .ack(
            incarnation: 0, ProbePayload(number: 7, stateHash: hash, upCount: up, mapRoot: 0, load: LoadRecord()),
            seenAt: nil)
    }

    /// Returns a bench whose table has not changed for a quarter period.
    private func quiet(_ peers: [UInt64], configuration: GossipConfiguration = GossipConfiguration()) throws -> Bench {
        var bench = try Bench(configuration: configuration, peers: peers)
        bench.now = bench.now + .milliseconds(250)
        return bench
    }

    private func down(_ bench: inout Bench, _ peer: UInt64, to state: Member.State = .dead) throws {
        let entry = try #require(bench.node.local.table[PeerID(rawValue: peer)])
        bench.markDown(entry, by: MemberClaim(.dead, entry.member, by: Bench.id), to: state, at: bench.now)
    }

    private func status(
        _ peer: UInt64, boot: UInt64 = 10, incarnation: UInt32 = 0, _ state: Member.State = .alive
    ) -> MemberStatus {
        MemberStatus(id: PeerID(rawValue: peer), bootID: boot, incarnation: incarnation, state: state)
    }

    private func bucket(_ statuses: [MemberStatus]) -> GossipRecord {
        // All members of the tests' tables in one bucket.
        .bucket(index: 0, of: 1, statuses)
    }

    // MARK: Detection

    @Test(arguments: [true, false])
    func `a small difference is repaired by buckets, a large one or an unknown sender's by stream`(
        isPing: Bool
    ) throws {
        for (up, sender, boot, isByStream) in [
            (UInt16(12), UInt64(2), UInt64(10), false), (13, 2, 10, true), (4, 2, 11, true), (4, 99, 10, true),
        ] {
            var bench = try quiet([2, 3, 4])
            let record = isPing ? Self.ping(1, up: up) : Self.ack(1, up: up)
            let effects = bench.receive([record], from: sender, boot: boot)
            let hashes = try records(effects).contains { if case .buckets = $0 { true } else { false } }
            #expect(hashes != isByStream && exchanges(effects).isEmpty != isByStream, "\(up) \(sender) \(boot)")
            let rounds = bench.node.counters.antiEntropy
            #expect(rounds.differencesSeen == 1 && rounds.byStream == (isByStream ? 1 : 0))
            #expect(rounds.byDatagrams == (isByStream ? 0 : 1))
        }
        var bench = try quiet([2, 3, 4])
        let record = isPing ? Self.ping(bench.node.stateHash, up: 4) : Self.ack(bench.node.stateHash, up: 4)
        #expect(exchanges(bench.receive([record], from: 2)).isEmpty)
        #expect(bench.node.counters.antiEntropy.differencesSeen == 0)
    }

    @Test func `an unknown sender causes an exchange even if its state hash is equal`() throws {
        var bench = try quiet([2, 3])
        #expect(exchanges(bench.receive([Self.ping(bench.node.stateHash, up: 3)], from: 99)) == [Bench.address(99)])
    }

    // MARK: Bucket hashes

    @Test func `up to eight differing buckets are sent by datagram, and more by stream`() throws {
        for (differing, isByStream) in [(0, false), (1, false), (8, false), (9, true)] {
            var bench = try quiet([2, 3])
            var hashes = bench.node.local.table.bucketHashes(count: 16)
            for index in 0..<differing { hashes[index] ^= 1 }
            let effects = bench.receive([.buckets(hashes)], from: 2)
            let answered = try records(effects).count { if case .bucket(_, 16, _) = $0 { true } else { false } }
            #expect(answered == (isByStream ? 0 : differing))
            #expect(exchanges(effects) == (isByStream ? [Bench.address(2)] : []))
        }
    }

    @Test func `many requests in one datagram start one stream`() throws {
        var bench = try quiet([2, 3])
        let hashes = bench.node.local.table.bucketHashes(count: 16).map { $0 ^ 1 }
        let effects = bench.receive([GossipRecord](repeating: .buckets(hashes), count: 8), from: 2)
        #expect(exchanges(effects) == [Bench.address(2)])
        // A hanging exchange does not block those with other peers.
        #expect(exchanges(bench.receive([.buckets(hashes)], from: 3)) == [Bench.address(3)])
    }

    @Test func `datagram repairs are subject to the token bucket`() throws {
        var configuration = GossipConfiguration()
        configuration.bytesPerSecond = 500
        var bench = try quiet([2, 3, 4], configuration: configuration)
        let question = GossipRecord.want([Self.two, PeerID(rawValue: 3), PeerID(rawValue: 4)])
        func answered() throws -> Int {
            try records(bench.receive([question], from: 2)).count { if case .alive = $0 { true } else { false } }
        }
        var counts: [Int] = []
        for _ in 0..<40 { counts.append(try answered()) }
        #expect(counts[0] == 3 && counts.last == 0 && bench.node.local.outbox.dissemination.heldBack > 0)
        bench.now = bench.now + .seconds(2)
        #expect(try answered() == 3)
    }

    @Test func `a running node answers a power of two from 16 to 256 bucket hashes, sent by a known boot`() throws {
        for (count, boot, leaves, isAnswered) in [
            (8, UInt64(10), false, false), (16, 10, false, true), (24, 10, false, false), (256, 10, false, true),
            (512, 10, false, false), (16, 11, false, false), (16, 10, true, false),
        ] {
            var configuration = GossipConfiguration()
            configuration.packetLimit = 4_000
            var bench = try quiet([2, 3], configuration: configuration)
            if leaves { _ = bench.handle(.leave) }
            var hashes = [UInt32](repeating: 0, count: count)
            let index = Buckets.index(of: Self.two, count: count & (count - 1) == 0 ? count : 16)
            if count & (count - 1) == 0 { hashes = bench.node.local.table.bucketHashes(count: count) }
            hashes[index] ^= 1
            let answered = try records(bench.receive([.buckets(hashes)], from: 2, boot: boot))
                .count { if case .bucket = $0 { true } else { false } }
            #expect((answered > 0) == isAnswered, "\(count) hashes, boot \(boot), leaving \(leaves)")
        }
    }

    @Test func `a bucket that exactly fills a datagram is sent in it, and a larger one by stream`() throws {
        // 65 statuses of 21 bytes, plus index, count and frame.
        for (more, isByStream) in [(0, false), (-1, true)] {
            var configuration = GossipConfiguration()
            configuration.packetLimit = 52 + 3 + 4 + 65 * 21 + more
            var bench = try Bench(configuration: configuration)
            // A bucket other than this node's own.
            let index = (Buckets.index(of: Bench.id, count: 16) + 1) % 16
            let peers = (UInt64(2)...4_000).filter { Buckets.index(of: PeerID(rawValue: $0), count: 16) == index }
                .prefix(65)
            for peer in peers {
                _ = bench.receive([.alive(Bench.alive(peer))], from: peers[0])
            }
            bench.now = bench.now + .milliseconds(100)
            var hashes = bench.node.local.table.bucketHashes(count: 16)
            hashes[index] ^= 1
            let effects = bench.receive([.buckets(hashes)], from: peers[0])
            #expect(exchanges(effects).isEmpty != isByStream)
            let sizes = effects.compactMap { if case .send(let bytes, _) = $0 { bytes.count } else { nil } }
            #expect(sizes.filter { $0 > 500 } == (isByStream ? [] : [configuration.datagramBytesMax]))
        }
    }

    @Test func `a bucket includes dead and departed members`() throws {
        var bench = try quiet([2, 3, 4])
        try down(&bench, 3)
        try down(&bench, 4, to: .left)
        let known = (0..<16).flatMap { bench.node.local.table.statuses(inBucket: $0, of: 16) }.sorted { $0.id < $1.id }
        #expect(known.map(\.state) == [.alive, .alive, .dead, .left])
    }

    // MARK: A bucket

    @Test func `up to 16 unknown or newer members of a bucket are requested, and missing ones are sent`() throws {
        var bench = try quiet([2, 3, 4])
        try down(&bench, 4)
        // Members 3 and 4 are not listed.
        let unknown = (UInt64(50)...70).map { status($0) }
        let own = status(1)
        let said = try records(bench.receive([bucket([status(2, incarnation: 1), own] + unknown)], from: 2))
        let wanted = said.compactMap { if case .want(let ids) = $0 { ids } else { nil } }.flatMap { $0 }
        #expect(wanted == [Self.two] + (UInt64(50)...64).map { PeerID(rawValue: $0) })
        #expect(said.contains(.alive(Bench.alive(3))) && said.count == 2, "of the dead nothing is said unasked")
    }

    @Test func `a bucket is ignored if its sender is unknown, its count invalid or its members foreign`() throws {
        var bench = try quiet([2, 3])
        #expect(try records(bench.receive([bucket([status(50)])], from: 2, boot: 11)).isEmpty)
        #expect(try records(bench.receive([.bucket(index: 0, of: 3, [status(50)])], from: 2)).isEmpty)
        let index = Buckets.index(of: PeerID(rawValue: 50), count: 16)
        let elsewhere = UInt16((index + 1) % 16)
        let said = try records(bench.receive([.bucket(index: elsewhere, of: 16, [status(50)])], from: 2))
        #expect(!said.contains { if case .want = $0 { true } else { false } })
        _ = bench.handle(.leave)
        #expect(try records(bench.receive([bucket([status(50)])], from: 2)).isEmpty)
    }

    @Test func `outdated members of a bucket are updated, and locally dead ones are pinged`() throws {
        var bench = try Bench(peers: [2, 3, 4])
        _ = bench.receive([.refute(PeerID(rawValue: 3), bootID: 10, incarnation: 2)], from: 3)
        try down(&bench, 4)
        let rest = [status(1), status(2)]
        let announced = try records(bench.receive([bucket(rest + [status(3, incarnation: 1), status(4)])], from: 2))
        var newer = Bench.alive(3)
        newer.incarnation = 2
        #expect(announced.contains(.alive(newer)))
        let dead = try #require(bench.node.member(PeerID(rawValue: 4)))
        #expect(announced.contains(.claim(MemberClaim(.dead, dead, by: Bench.id))))
        #expect(announced.contains { if case .ping = $0 { true } else { false } })
        #expect(announced.count == 3)
        // The same holds if it died with a later incarnation than the peer knows.
        bench = try Bench(peers: [2, 3, 4])
        _ = bench.receive([.refute(PeerID(rawValue: 4), bootID: 10, incarnation: 2)], from: 3)
        try down(&bench, 4)
        let requested = bench.receive([bucket(rest + [status(3), status(4, incarnation: 1)])], from: 2)
        #expect(try records(requested).count == 2)
        for case .send(_, let address) in requested { #expect(address == Bench.address(4)) }
    }

    @Test func `a tombstone of another boot is resolved by one stream at a time`() throws {
        var bench = try Bench(peers: [2, 3])
        let rest = [status(1), status(2)]
        #expect(
            exchanges(bench.receive([bucket(rest + [status(3, boot: 11, .dead)])], from: 2)) == [Bench.address(2)])
        #expect(exchanges(bench.receive([bucket(rest + [status(3, boot: 11, .left)])], from: 2)).isEmpty)
        let said = try records(bench.receive([bucket(rest + [status(3, boot: 11)])], from: 2))
        #expect(said == [.want([PeerID(rawValue: 3)])])
    }

    /// The local state, the peer's state, the record that is sent, and the resulting state.
    @Test(
        arguments: [
            (.alive, .left, [], .left), (.left, .alive, [.left], .left), (.dead, .alive, [.dead], .dead),
            (.alive, .dead, [.dead], .alive), (.dead, .dead, [], .dead), (.left, .left, [], .left),
            (.alive, .suspect, [], .alive),
        ] as [(Member.State, Member.State, [MemberClaim.Kind], Member.State)])
    func `at the same incarnation a peer's worse state is accepted only if it is a leave`(
        here: Member.State, there: Member.State, said: [MemberClaim.Kind], after: Member.State
    ) throws {
        var bench = try Bench(peers: [2, 3])
        if here != .alive { try down(&bench, 3, to: here) }
        let effects = bench.receive([bucket([status(1), status(2), status(3, there)])], from: 2)
        let kinds = try records(effects).compactMap { if case .claim(let claim) = $0 { claim.kind } else { nil } }
        #expect(kinds == said && bench.state(of: 3) == after)
        // A peer's claim of death is sent to the member itself.
        #expect(
            bench.node.detector.prober.probes.contains { $0.purpose == .challenge }
                == (there == .dead && here == .alive))
    }

    /// This node's boot ID, incarnation and state in the peer's bucket.
    @Test(
        arguments: [
            (9, 0, .alive, true, 0), (10, 1, .alive, true, 2), (10, 2, .alive, false, 2),
            (10, 2, .dead, true, 2), (10, 4, .suspect, true, 5),
        ] as [(UInt64, UInt32, Member.State, Bool, UInt32)])
    func `a node announces itself if a peer's bucket has an outdated status for it`(
        boot: UInt64, incarnation: UInt32, state: Member.State, isAnnounced: Bool, after: UInt32
    ) throws {
        var bench = try Bench(peers: [2])
        if after >= 2 { bench.node.local.raiseIncarnation(above: 1, at: bench.now) }
        bench.node.local.outbox.dissemination = Dissemination(bytesPerSecond: 64_000, at: bench.now)
        _ = bench.receive([bucket([status(1, boot: boot, incarnation: incarnation, state), status(2)])], from: 2)
        #expect((bench.node.local.outbox.dissemination.counts[0] == 1) == isAnnounced)
        #expect(bench.node.own.incarnation == after)
    }

    @Test func `a higher boot ID of this node in a bucket starts a state exchange`() throws {
        var bench = try Bench(peers: [2])
        #expect(
            exchanges(bench.receive([bucket([status(1, boot: 11), status(2)])], from: 2)) == [Bench.address(2)])
    }

    // MARK: Wants

    @Test func `up to 16 requested members are sent in full datagrams, and none to an unknown sender`() throws {
        for limit in [512, 1_200] {
            var configuration = GossipConfiguration()
            configuration.packetLimit = limit
            var bench = try Bench(configuration: configuration, peers: Array(2...30))
            let ids = (UInt64(2)...30).map { PeerID(rawValue: $0) }
            #expect(try records(bench.receive([.want(ids)], from: 2, boot: 11)).isEmpty)
            let effects = bench.receive([.want(ids)], from: 2)
            #expect(try records(effects).count == 16)
            let sizes = effects.compactMap { if case .send(let bytes, _) = $0 { bytes.count } else { nil } }
            let record = GossipCodec.encode(.alive(Bench.alive(20))).count
            #expect(sizes.allSatisfy { $0 <= limit - 52 })
            #expect(sizes.dropLast().allSatisfy { $0 > limit - 52 - record }, "\(sizes)")
        }
    }

    @Test func `a datagram of requested members is filled to its last byte`() throws {
        let record = GossipCodec.encode(.alive(Bench.alive(2))).count
        for more in [0, -1] {
            var configuration = GossipConfiguration()
            configuration.packetLimit = 52 + 13 * record + more
            var bench = try Bench(configuration: configuration, peers: Array(2...9))
            let ids = (0..<16).map { PeerID(rawValue: 2 + UInt64($0) % 8) }
            let effects = bench.receive([.want(ids)], from: 2)
            let sizes = effects.compactMap { if case .send(let bytes, _) = $0 { bytes.count } else { nil } }
            #expect(sizes.first == (13 + more) * record && sizes.count == 2 && sizes.reduce(0, +) == 16 * record)
        }
    }
}
