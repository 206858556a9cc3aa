import ClusterModel
import Testing

@testable import Gossip

/// Replies to datagrams by source address, and what a datagram reveals about its sender.
struct AnswerTests {
    private static let two = PeerID(rawValue: 2)
    private static let elsewhere = Bench.address(99)

    private static func ping(_ bench: Bench, hash: UInt64? = nil, mapRoot: UInt32 = 0) -> GossipRecord {
        .ping(
            ProbePayload(
                number: 7, stateHash: hash ?? bench.node.stateHash, upCount: 3, mapRoot: mapRoot, load: LoadRecord()))
    }

    private func settle(_ bench: inout Bench) {
        bench.node.local.outbox.dissemination = Dissemination(bytesPerSecond: 64_000, at: bench.now)
    }

    private func down(_ bench: inout Bench, _ peer: UInt64, to state: Member.State = .dead) throws {
        let entry = try #require(bench.node.local.table[PeerID(rawValue: peer)])
        bench.markDown(entry, by: MemberClaim(.dead, entry.member, by: Bench.id), to: state, at: bench.now)
    }

    // MARK: Signs of life

    @Test func `a datagram selects the member's address if it is advertised and the boot matches`() throws {
        var bench = try Bench(peers: [3])
        var alive = Bench.alive(2)
        alive.metadata.alternatives = [Bench.address(22)]
        _ = bench.receive([.alive(alive)], from: 3)
        func address() -> PeerAddress? { bench.node.local.table[Self.two]?.address }
        _ = bench.receive([.nack(number: 1)], from: 2, boot: 11, source: Bench.address(22))
        #expect(address() == Bench.address(2) && bench.node.local.table[Self.two]?.lastContact == nil)
        _ = bench.receive([.nack(number: 1)], from: 2, source: Bench.address(22))
        #expect(address() == Bench.address(22) && bench.node.local.table[Self.two]?.lastContact == bench.now)
        _ = bench.receive([.nack(number: 1)], from: 2, source: Self.elsewhere)
        #expect(address() == Bench.address(22))
        _ = bench.receive([.nack(number: 1)], from: 2)
        #expect(address() == Bench.address(2))
        // Pings go to the address that answered last.
        _ = bench.receive([.nack(number: 1)], from: 2, source: Bench.address(22))
        bench.node.local.outbox.effects.removeAll()
        bench.startProbe(of: Self.two, for: .challenge, at: bench.now)
        #expect(
            try records(bench.node.local.outbox.effects, to: 22).contains { if case .ping = $0 { true } else { false } }
        )
    }

    @Test func `a datagram does not end a public suspicion`() throws {
        var bench = try Bench(peers: [2, 3])
        _ = bench.receive([Bench.claim(.suspect, 2, by: 3)], from: 3)
        _ = bench.receive([.nack(number: 1)], from: 2)
        #expect(bench.state(of: 2) == .suspect && bench.node.local.table.suspicions.count == 1)
        #expect(bench.node.counters.accusationsCleared == 0)
    }

    @Test func `a malformed datagram is counted`() throws {
        var bench = try Bench(peers: [2])
        _ = bench.handle(.datagram([1, 2, 3], from: Bench.address(2), sender: Self.two, bootID: 10))
        #expect(bench.node.counters.dropped.malformed == 1)
    }

    @Test func `a datagram with this node's identity is dropped, and reported once unless its boot is older`()
        throws
    {
        var bench = try Bench(peers: [2])
        func conflicts(_ boot: UInt64) -> Bool {
            bench.receive([.alive(Bench.alive(50))], from: 1, boot: boot, source: Bench.address(2))
                .contains(.notice(.identityConflict(Bench.address(2))))
        }
        #expect(!conflicts(9) && conflicts(10) && !conflicts(11))
        #expect(bench.node.counters.dropped.ownIdentity == 3 && bench.state(of: 50) == nil)
        bench = try Bench(peers: [2])
        #expect(conflicts(11))
    }

    // MARK: Requests

    @Test(arguments: [(2, 8), (99, 1)] as [(UInt64, Int)])
    func `a datagram gets 8 replies if its source address is advertised, and otherwise 1`(
        source: UInt64, count: Int
    ) throws {
        var bench = try Bench(peers: [2, 3])
        let flood = Array(repeating: Self.ping(bench), count: 20)
        let effects = bench.receive(flood, from: 2, source: Bench.address(source))
        let answers = effects.count { if case .send = $0 { true } else { false } }
        #expect(answers == count && bench.node.counters.dropped.questions == UInt64(20 - count))
    }

    @Test func `a sender with an unknown boot ID is treated as an unadvertised source`() throws {
        var bench = try Bench(peers: [2, 3])
        let relay = GossipRecord.indirectProbe(number: 7, subject: PeerID(rawValue: 3))
        _ = bench.receive(Array(repeating: Self.ping(bench), count: 20), from: 2, boot: 11)
        #expect(bench.node.counters.dropped.questions == 19)
        _ = bench.receive([relay], from: 2, boot: 11)
        #expect(bench.node.counters.dropped.relays == 1 && bench.node.detector.prober.relayed.active.isEmpty)
        _ = bench.receive([relay], from: 2)
        #expect(bench.node.counters.dropped.relays == 1 && !bench.node.detector.prober.relayed.active.isEmpty)
    }

    /// The size of the datagram that requests an indirect probe from an unadvertised address.
    @Test(arguments: [(17, false), (18, true)])
    func `an indirect probe from an unadvertised address needs a request as long as the reply`(
        bytes: Int, isRelayed: Bool
    ) throws {
        for source in [Self.elsewhere, Bench.address(3)] {
            var bench = try Bench(peers: [2, 3])
            var datagram = GossipCodec.encode([.indirectProbe(number: 7, subject: Self.two)])
            datagram += [200, UInt8(bytes - datagram.count - 2)]
            datagram += [UInt8](repeating: 0, count: bytes - datagram.count)
            _ = bench.handle(.datagram(datagram, from: source, sender: PeerID(rawValue: 3), bootID: 10))
            #expect(bench.node.detector.prober.relayed.active.isEmpty != (isRelayed || source == Bench.address(3)))
        }
    }

    /// Checks the reply to a ping of 32 bytes plus padding from an unadvertised address.
    @Test func `the reply to an unadvertised address is no longer than the request`() throws {
        var bench = try Bench(peers: [2, 3])
        func answer(_ more: Int, boot: UInt64 = 10, sender: UInt64 = 2) throws -> GossipRecord? {
            var datagram = GossipCodec.encode([Self.ping(bench)])
            if more >= 2 { datagram += [200, UInt8(more - 2)] + [UInt8](repeating: 0, count: more - 2) }
            let effects = bench.handle(
                .datagram(datagram, from: Self.elsewhere, sender: PeerID(rawValue: sender), bootID: boot))
            let said = try records(effects, to: 99)
            #expect(said.count == 1)
            return said.first
        }
        let payload = bench.node.local.payload(7)
        let ack = GossipRecord.ack(incarnation: 0, payload, seenAt: Self.elsewhere)
        let length = GossipCodec.encode(ack).count
        let echo = GossipRecord.echo(number: 7, incarnation: 0, seenAt: Self.elsewhere)
        #expect(try answer(length - 32) == ack && answer(length - 33) == echo && answer(0) == echo)
        // An unknown sender is not told its source address.
        #expect(try answer(40, sender: 77) == .ack(incarnation: 0, payload, seenAt: nil))
        #expect(try answer(40, boot: 11) == .ack(incarnation: 0, payload, seenAt: nil))
        // Neither is a sender that already knows of the mismatch.
        var load = LoadRecord()
        load.flags = .addressMismatch
        load.sequence = 3
        bench.node.local.table.updateLoad(load, of: Self.two, at: bench.now)
        #expect(try answer(4) == .ack(incarnation: 0, payload, seenAt: nil))
        #expect(try answer(3) == .echo(number: 7, incarnation: 0, seenAt: nil))
    }

    @Test func `an echo is no longer than a very short request`() throws {
        var bench = try Bench(peers: [2, 3])
        let long = PeerAddress(host: "fd00:1111:2222:3333:4444:5555:6666:7777", port: 65_535)
        let effects = bench.handle(
            .datagram(GossipCodec.encode([Self.ping(bench)]), from: long, sender: Self.two, bootID: 10))
        let said = try effects.flatMap { effect -> [GossipRecord] in
            guard case .send(let bytes, long) = effect else { return [] }
            return try GossipCodec.decode(bytes)
        }
        #expect(said == [.echo(number: 7, incarnation: 0, seenAt: nil)])
    }

    // MARK: Replies to members

    @Test func `a suspect or dead member receives its status in both pings and acks`() throws {
        for (state, kind) in [(Member.State.alive, nil), (.suspect, .suspect), (.dead, .dead), (.left, nil)]
            as [(Member.State, MemberClaim.Kind?)]
        {
            var bench = try Bench(peers: [2, 3])
            switch state {
            case .alive: break
            case .suspect: _ = bench.receive([Bench.claim(.suspect, 2, by: 3)], from: 3)
            case .dead, .left: try down(&bench, 2, to: state)
            }
            settle(&bench)
            let answer = try records(bench.receive([Self.ping(bench)], from: 2), to: 2)
            let announced = answer.compactMap { if case .claim(let claim) = $0 { claim.kind } else { nil } }
            #expect(announced == (kind.map { [$0] } ?? []), "\(state)")
            bench.node.local.outbox.effects.removeAll()
            bench.node.local.sendPing(to: try #require(bench.node.local.table[Self.two]), number: 5)
            let requested = try records(bench.node.local.outbox.effects, to: 2)
            #expect(requested.compactMap { if case .claim(let claim) = $0 { claim.kind } else { nil } } == announced)
        }
    }

    @Test func `an ack carries a refutation if the tables differ, and the leave claim while leaving`()
        throws
    {
        var bench = try Bench(peers: [2, 3])
        #expect(
            try !records(bench.receive([Self.ping(bench, hash: 1)], from: 2), to: 2).contains(
                .refute(Bench.id, bootID: 10, incarnation: 0)))
        bench.node.local.raiseIncarnation(above: 4, at: bench.now)
        settle(&bench)
        let refutation = GossipRecord.refute(Bench.id, bootID: 10, incarnation: 5)
        #expect(try !records(bench.receive([Self.ping(bench)], from: 2), to: 2).contains(refutation))
        #expect(try records(bench.receive([Self.ping(bench, hash: 1)], from: 2), to: 2).contains(refutation))
        #expect(
            try !records(bench.receive([Self.ping(bench)], from: 2), to: 2).contains(
                .claim(bench.node.local.leaveClaim)))
        _ = bench.handle(.leave)
        settle(&bench)
        #expect(
            try records(bench.receive([Self.ping(bench)], from: 2), to: 2).contains(.claim(bench.node.local.leaveClaim))
        )
    }

    @Test func `each member receives a new cache summary once, in an ack or a ping`() throws {
        var bench = try Bench(peers: [2, 3])
        #expect(try !records(bench.receive([Self.ping(bench)], from: 2), to: 2).contains(.cacheSummary(CacheSummary())))
        for isAnswer in [true, false] {
            var cacheSummary = GossipCodecTests.cacheSummary
            cacheSummary.mapSequence = isAnswer ? 1 : 2
            _ = bench.handle(.cacheSummaryChanged(cacheSummary))
            var counts: [Int] = []
            for peer in [UInt64(2), 2, 3] {
                bench.node.local.outbox.effects.removeAll()
                if isAnswer {
                    _ = bench.receive([Self.ping(bench)], from: peer)
                } else {
                    bench.node.local.sendPing(
                        to: try #require(bench.node.local.table[PeerID(rawValue: peer)]), number: 5)
                }
                counts.append(
                    try records(bench.node.local.outbox.effects, to: peer).count { $0 == .cacheSummary(cacheSummary) })
            }
            #expect(counts == [1, 0, 1])
            // An unchanged summary is not sent again.
            _ = bench.handle(.cacheSummaryChanged(cacheSummary))
            #expect(
                try !records(bench.receive([Self.ping(bench)], from: 2), to: 2).contains(.cacheSummary(cacheSummary)))
        }
    }

    @Test func `a node that learns of a higher boot ID of itself starts a state exchange`() throws {
        for (boot, isQueried) in [(UInt64(9), false), (10, false), (11, true)] {
            var bench = try Bench(peers: [2])
            let effects = bench.receive([.clear(subject: Bench.id, bootID: boot, incarnation: 0)], from: 2)
            #expect(effects.contains { if case .exchange = $0 { true } else { false } } == isQueried)
        }
        var bench = try Bench(peers: [2])
        let effects = bench.receive([.clear(subject: Bench.id, bootID: 11, incarnation: 0)], from: 2, boot: 11)
        #expect(!effects.contains { if case .exchange = $0 { true } else { false } }, "not a stranger's word")
    }

    @Test func `the map root of an unknown sender is not compared`() throws {
        var bench = try Bench(peers: [2])
        bench.now = bench.now + .seconds(3)
        let strange = bench.receive([Self.ping(bench, mapRoot: 5)], from: 2, boot: 11)
        #expect(!strange.contains(.mapRootDiffers(Self.two)))
        #expect(bench.receive([Self.ping(bench, mapRoot: 5)], from: 2).contains(.mapRootDiffers(Self.two)))
        #expect(bench.node.counters.antiEntropy.mapRootDifferences == 1)
    }

    // MARK: Direct records

    @Test func `direct records are exchanged only with live members of the known boot`() throws {
        var bench = try Bench(peers: [2, 3])
        try down(&bench, 3)
        func delivers(_ peer: UInt64, _ boot: UInt64) -> Bool {
            bench.receive([.direct([7])], from: peer, boot: boot).contains(
                .deliverDirect([7], from: PeerID(rawValue: peer)))
        }
        #expect(delivers(2, 10) && !delivers(2, 11) && !delivers(3, 10) && !delivers(4, 10))
        #expect(bench.node.counters.dropped.directs == 3)
        func sends(_ peer: UInt64) -> Bool {
            bench.handle(.sendDirect([7], to: PeerID(rawValue: peer))).contains {
                if case .send = $0 { true } else { false }
            }
        }
        #expect(sends(2) && !sends(3) && !sends(1) && !sends(9))
        #expect(bench.node.counters.dropped.directs == 6)
        _ = bench.handle(.leave)
        #expect(!sends(2))
    }

    @Test func `reports of an unadvertised source address set the address mismatch flag`() throws {
        var bench = try Bench(peers: [2, 3])
        for peer in [UInt64(2), 3] {
            _ = bench.receive([.echo(number: 1, incarnation: 0, seenAt: Bench.address)], from: peer)
        }
        #expect(!bench.node.own.load.flags.contains(.addressMismatch))
        for peer in [UInt64(2), 3] {
            _ = bench.receive([.echo(number: 1, incarnation: 0, seenAt: Self.elsewhere)], from: peer)
        }
        #expect(bench.node.own.load.flags.contains(.addressMismatch))
        // The caller's load record does not clear the flag.
        var load = LoadRecord()
        load.flags = [.stalled, .udpBlocked]
        _ = bench.handle(.loadChanged(load))
        #expect(bench.node.own.load.flags == .addressMismatch)
        // Pings are padded with a refutation to leave room for a full ack.
        bench.node.local.outbox.effects.removeAll()
        bench.node.local.sendPing(to: try #require(bench.node.local.table[Self.two]), number: 5)
        #expect(
            try records(bench.node.local.outbox.effects, to: 2).contains(.refute(Bench.id, bootID: 10, incarnation: 0)))
    }

    // MARK: Counters

    @Test func `sent bytes are counted exactly by traffic class`() throws {
        var bench = try Bench(peers: [2, 3])
        settle(&bench)
        func bytes(_ effects: [Membership.Effect]) -> UInt64 {
            effects.reduce(0) { if case .send(let bytes, _) = $1 { $0 + UInt64(bytes.count) } else { $0 } }
        }
        let before = bench.node.report
        let direct = bytes(bench.handle(.sendDirect([7, 7], to: Self.two)))
        let probing = bytes(bench.receive([.indirectProbe(number: 7, subject: PeerID(rawValue: 3))], from: 2))
        let repair = bytes(bench.receive([.want([PeerID(rawValue: 3)])], from: 2))
        let after = bench.node.report
        #expect(direct == UInt64(GossipCodec.encode([.direct([7, 7])]).count) && probing > 0 && repair > 0)
        #expect(after.sentBytes.direct - before.sentBytes.direct == direct)
        #expect(after.sentBytes.probing - before.sentBytes.probing == probing)
        #expect(after.sentBytes.repair - before.sentBytes.repair == repair)
        #expect(after.sent.bytes - before.sent.bytes == direct + probing + repair)
        #expect(after.sent.datagrams - before.sent.datagrams == 3)
        let refuting = bytes(bench.receive([Bench.claim(.suspect, 1, by: 3)], from: 2))
        #expect(bench.node.report.sentBytes.membership - after.sentBytes.membership == refuting && refuting > 0)
    }
}
