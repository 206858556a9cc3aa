import ClusterModel
import Testing

@testable import Gossip

/// Rounds and probes: their targets, their stages and the answers that count.
struct ProbeTests {
    private static let two = PeerID(rawValue: 2)

    private func connects(_ effects: [Membership.Effect], to peer: UInt64) -> [Duration] {
        effects.compactMap {
            if case .connect(_, Bench.address(peer), _, let within) = $0 { within } else { nil }
        }
    }

    /// A bench whose probe of member 2 has just started.
    private func probing(_ peers: [UInt64] = Array(2...8), purpose: Probe.Purpose = .challenge) throws -> (Bench, Probe)
    {
        var bench = try Bench(peers: peers)
        bench.startProbe(of: Self.two, for: purpose, at: bench.now)
        _ = bench.handle(.timer)
        return (bench, try #require(bench.node.detector.prober.probes.first { $0.subject == Self.two }))
    }

    /// Follows the wakes, except those of rounds.
    private func advance(_ bench: inout Bench, _ milliseconds: Int64) -> [Membership.Effect] {
        bench.now = bench.now + .milliseconds(milliseconds)
        bench.node.local.outbox.effects.removeAll()
        bench.advanceProbes(at: bench.now)
        return bench.node.local.outbox.effects
    }

    private func probe(_ bench: Bench) -> Probe? { bench.node.detector.prober.probes.first { $0.subject == Self.two } }

    // MARK: Stages

    @Test func `a probe uses one relay, then three more, and tries the subject's other addresses`()
        throws
    {
        var bench = try Bench(peers: Array(3...8))
        var alive = Bench.alive(2)
        alive.metadata.alternatives = [Bench.address(22), Bench.address(23)]
        _ = bench.receive([.alive(alive)], from: 3)
        bench.startProbe(of: Self.two, for: .challenge, at: bench.now)
        var pinged: [PeerAddress] = []
        var relays: [[PeerAddress]] = []
        for wait in [Int64(100), 150] {
            let effects = advance(&bench, wait)
            var requested: [PeerAddress] = []
            for case .send(let bytes, let address) in effects {
                for record in try GossipCodec.decode(bytes) {
                    if case .ping = record { pinged.append(address) }
                    if case .indirectProbe(_, Self.two) = record { requested.append(address) }
                }
            }
            relays.append(requested)
        }
        #expect(pinged == [Bench.address(22), Bench.address(23)])
        #expect(relays.map(\.count) == [1, 3] && Set(relays.flatMap { $0 }).count == 4)
        #expect(!relays.flatMap { $0 }.contains(Bench.address(2)))
    }

    @Test func `in a small cluster every member but the subject relays once`() throws {
        for count in UInt64(3)...4 {
            var (bench, _) = try probing(Array(2...count))
            _ = advance(&bench, 100)
            _ = advance(&bench, 150)
            #expect(probe(bench)?.relays.map(\.rawValue).sorted() == Array(3...count))
        }
    }

    @Test func `final and confirmation probes connect at once, and others in their third stage`() throws {
        for (purpose, first, third) in [
            (Probe.Purpose.final, [Duration.milliseconds(450)], [Duration.milliseconds(200)]),
            (.confirmation, [.milliseconds(450)], [.milliseconds(200)]), (.challenge, [], [.milliseconds(200)]),
        ] {
            var bench = try Bench(peers: Array(2...8))
            bench.node.local.outbox.effects.removeAll()
            bench.startProbe(of: Self.two, for: purpose, at: bench.now)
            #expect(connects(bench.node.local.outbox.effects, to: 2) == first)
            #expect(connects(advance(&bench, 100), to: 2).isEmpty)
            #expect(connects(advance(&bench, 150), to: 2) == third)
        }
        // An accepted connection is not repeated.
        var (bench, begun) = try probing(purpose: .confirmation)
        _ = bench.handle(.connectFinished(token: UInt64(begun.number), .accepted))
        _ = advance(&bench, 100)
        #expect(connects(advance(&bench, 150), to: 2).isEmpty)
    }

    @Test func `a refused connection fails a probe after its second stage, or at once in its third`() throws {
        var (bench, begun) = try probing(purpose: .confirmation)
        _ = bench.handle(.connectFinished(token: UInt64(begun.number), .refused))
        #expect(probe(bench)?.evidence == .refused)
        _ = advance(&bench, 100)
        #expect(probe(bench) != nil)
        _ = advance(&bench, 150)
        #expect(probe(bench) == nil && bench.node.counters.probesFailed == 1)
        (bench, begun) = try probing()
        _ = advance(&bench, 100)
        _ = advance(&bench, 150)
        _ = bench.handle(.connectFinished(token: UInt64(begun.number), .refused))
        #expect(probe(bench) == nil && bench.node.local.table.suspicions[Self.two]?.evidence == .refused)
    }

    @Test func `poor local health lengthens the timeouts of scheduled probes but not of challenges`() throws {
        for (purpose, factor) in [(Probe.Purpose.scheduled, Int64(3)), (.challenge, 1)] {
            var bench = try Bench(peers: Array(2...8))
            for _ in 0..<2 { bench.node.detector.prober.health.wasAccused() }
            bench.startProbe(of: Self.two, for: purpose, at: bench.now)
            #expect(advance(&bench, 100 * factor - 1).isEmpty && !advance(&bench, 1).isEmpty)
            let waits = connects(advance(&bench, 150 * factor), to: 2).map(\.inSeconds)
            #expect(waits.count == 1 && waits.allSatisfy { abs($0 - 0.2 * Double(factor)) < 0.001 })
        }
    }

    @Test func `poor local health delays the next probe round`() throws {
        var bench = try Bench(peers: Array(2...8))
        let first = try #require(bench.node.nextRoundAt)
        for _ in 0..<3 { bench.node.detector.prober.health.wasAccused() }
        bench.now = first
        bench.node.startRound(at: bench.now)
        #expect(bench.node.nextRoundAt == first + .seconds(4))
    }

    // MARK: Answers

    @Test func `only an answer with the probe's number and boot ID, from the subject or a relay, counts`()
        throws
    {
        func echo(_ number: UInt32) -> GossipRecord { .echo(number: number, incarnation: 0, seenAt: nil) }
        var (bench, begun) = try probing()
        _ = bench.receive([echo(begun.number &+ 1)], from: 2)
        _ = bench.receive([echo(begun.number)], from: 3)
        _ = bench.receive([.vouch(number: begun.number, bootID: 10, incarnation: 0)], from: 3)
        #expect(probe(bench) != nil)
        _ = advance(&bench, 100)
        let relay = try #require(probe(bench)?.relays.first?.rawValue)
        let other = try #require((3...8).first { $0 != relay })
        _ = bench.receive([.vouch(number: begun.number, bootID: 10, incarnation: 0)], from: UInt64(other))
        #expect(probe(bench) != nil && bench.node.counters.probesRelayed == 0)
        bench.node.detector.prober.health.wasAccused()
        _ = bench.receive([.vouch(number: begun.number, bootID: 10, incarnation: 0)], from: relay)
        #expect(probe(bench) == nil && bench.node.counters.probesRelayed == 1)
        #expect(bench.node.localHealthScore == 0)
        // An answer from another boot ends the probe but does not clear the member.
        (bench, begun) = try probing()
        bench.node.detector.prober.health.wasAccused()
        _ = bench.receive([echo(begun.number)], from: 2, boot: 11)
        #expect(probe(bench) == nil && bench.node.localHealthScore == 1)
    }

    @Test func `a failed probe worsens local health unless a relay or the kernel answered`()
        throws
    {
        for (nacks, outcome, isDoubtful) in [
            (0, nil, true), (1, nil, false), (0, .accepted, false),
        ] as [(Int, TCPProbeResult?, Bool)] {
            var (bench, begun) = try probing()
            _ = advance(&bench, 100)
            for _ in 0..<nacks { _ = bench.receive([.nack(number: begun.number)], from: 3) }
            _ = advance(&bench, 150)
            if let outcome { _ = bench.handle(.connectFinished(token: UInt64(begun.number), outcome)) }
            _ = advance(&bench, 200)
            #expect(probe(bench) == nil && (bench.node.localHealthScore == 1) == isDoubtful)
            #expect(bench.node.counters.probesFailed == 1)
        }
        // Without relays, the failure says nothing about this node.
        var (bench, _) = try probing([2])
        for wait in [Int64(100), 150, 200] { _ = advance(&bench, wait) }
        #expect(bench.node.localHealthScore == 0 && bench.node.local.table.suspicions.count == 1)
    }

    @Test
    func `a TCP answer clears a member, and a second one marks its UDP as blocked`()
        throws
    {
        var (bench, begun) = try probing()
        _ = bench.handle(.connectFinished(token: UInt64(begun.number), .answered(peer: Self.two, bootID: 10)))
        #expect(probe(bench) == nil && bench.node.counters.probesByStream == 1)
        #expect(bench.node.member(Self.two)?.condition == .well)
        #expect(bench.node.detector.prober.followUps == [Self.two])
        let round = try #require(bench.node.nextRoundAt)
        bench.now = round
        bench.node.startRound(at: bench.now)
        #expect(bench.node.detector.prober.followUps.isEmpty)
        let again = try #require(bench.node.detector.prober.probes.last { $0.subject == Self.two })
        let effects = bench.handle(.connectFinished(token: UInt64(again.number), .answered(peer: Self.two, bootID: 10)))
        #expect(bench.node.member(Self.two)?.condition == .udpBlocked && bench.node.detector.prober.followUps.isEmpty)
        #expect(effects.contains { if case .report(let change) = $0 { change.kind == .condition } else { false } })
        // A datagram from the member clears the condition and resets the count.
        _ = bench.receive([.nack(number: 1)], from: 2)
        #expect(bench.node.member(Self.two)?.condition == .well && bench.node.local.table[Self.two]?.streamOnly == 0)
    }

    @Test func `at most four members that answered only over TCP get a follow-up probe`() throws {
        var bench = try Bench(peers: Array(2...12))
        bench.node.detector.prober.followUps = (2...12).map { PeerID(rawValue: $0) }
        bench.now = try #require(bench.node.nextRoundAt)
        bench.node.startRound(at: bench.now)
        #expect(bench.node.detector.prober.probes.count == 5 && bench.node.detector.prober.followUps.isEmpty)
    }

    @Test func `a TCP probe that finds another boot ID starts a state exchange`() throws {
        var (bench, begun) = try probing()
        let effects = bench.handle(.connectFinished(token: UInt64(begun.number), .answered(peer: Self.two, bootID: 11)))
        #expect(effects.contains { if case .exchange(_, Bench.address(2), Self.two, _) = $0 { true } else { false } })
        #expect(probe(bench) == nil && bench.node.counters.probesByStream == 0)
    }

    @Test func `an answer from another node at the address counts as a refused connection`() throws {
        var (bench, begun) = try probing()
        _ = bench.handle(.connectFinished(token: UInt64(begun.number), .answered(peer: Bench.id, bootID: 10)))
        #expect(probe(bench)?.evidence == .refused && bench.node.counters.probesByStream == 0)
    }

    @Test func `three TCP-only answers mark this node's UDP as blocked until a datagram is answered`() throws {
        var bench = try Bench(peers: Array(2...8))
        var notices: [Int] = []
        for turn in 1...4 {
            let id = PeerID(rawValue: UInt64(turn) + 1)
            bench.startProbe(of: id, for: .challenge, at: bench.now)
            let number = try #require(bench.node.detector.prober.probes.first { $0.subject == id }?.number)
            let effects = bench.handle(.connectFinished(token: UInt64(number), .answered(peer: id, bootID: 10)))
            if effects.contains(.notice(.datagramsBlocked)) { notices.append(turn) }
            #expect(bench.node.own.load.flags.contains(.udpBlocked) == (turn >= 3))
        }
        #expect(notices == [3])
        // It exchanges states with a member every second round.
        var exchanges = 0
        for _ in 0..<6 {
            bench.now = try #require(bench.node.nextRoundAt)
            bench.node.detector.prober.endOwn()
            bench.node.local.outbox.effects.removeAll()
            bench.node.startRound(at: bench.now)
            exchanges += bench.node.local.outbox.effects.count { if case .exchange = $0 { true } else { false } }
        }
        #expect(exchanges == 3)
        _ = bench.receive([.echo(number: 1, incarnation: 0, seenAt: nil)], from: 3)
        #expect(!bench.node.own.load.flags.contains(.udpBlocked) && bench.node.detector.prober.ownStreamOnly == 0)
    }

    @Test func `a failed send starts the next stage at once, except from the last stage`() throws {
        var (bench, _) = try probing()
        for stage in [Probe.Stage.relayed, .moreRelayed, .moreRelayed] {
            _ = bench.handle(.sendFailed(to: Bench.address(2)))
            #expect(probe(bench)?.stage == stage && probe(bench)?.isHurried == false)
        }
        #expect(bench.node.counters.dropped.sendsFailed == 3)
    }

    @Test func `a probe of an outdated boot ends without an accusation`() throws {
        var (bench, _) = try probing()
        bench.node.local.table.update(Self.two) { $0.member.bootID = 11 }
        _ = advance(&bench, 100)
        #expect(probe(bench) == nil && bench.node.counters.probesFailed == 0)
    }

    // MARK: Verdicts of peers

    @Test(
        arguments: [
            (UInt32(0), nil, Member.State.dead), (1, nil, .alive), (0, .accepted, .alive), (0, .refused, .dead),
        ] as [(UInt32, TCPProbeResult?, Member.State)])
    func `a failed probe accepts a peer's verdict on this incarnation unless the kernel answered`(
        incarnation: UInt32, outcome: TCPProbeResult?, after: Member.State
    ) throws {
        var bench = try Bench(peers: Array(2...8))
        _ = bench.receive([Bench.claim(.dead, 2, by: 3)], from: 3)
        let begun = try #require(probe(bench))
        #expect(begun.verdict != nil && begun.purpose == .challenge)
        if incarnation > 0 { bench.node.local.table.update(Self.two) { $0.member.incarnation = incarnation } }
        _ = advance(&bench, 100)
        _ = advance(&bench, 150)
        if let outcome { _ = bench.handle(.connectFinished(token: UInt64(begun.number), outcome)) }
        _ = advance(&bench, 200)
        #expect(bench.state(of: 2) == after)
    }

    // MARK: Rounds

    /// Suspects, members up, probes of a round.
    @Test(arguments: [(0, 8, 1), (1, 8, 1), (2, 8, 3), (2, 32, 3), (2, 33, 1), (3, 33, 3)])
    func `nodes send more probes while many members are accused`(suspects: Int, up: Int, probes: Int) throws {
        var bench = try Bench(peers: Array(2...UInt64(up)))
        for peer in 0..<suspects {
            bench.setSuspicion(
                Suspicion(
                    incarnation: 0, bootID: 10, accuser: Bench.id, evidence: .noAnswer, isOwn: true, membersUp: up,
                    damping: 1, at: bench.now), of: PeerID(rawValue: UInt64(peer) + 2))
        }
        bench.now = try #require(bench.node.nextRoundAt)
        bench.node.startRound(at: bench.now)
        #expect(bench.node.detector.prober.probes.count == probes)
    }

    @Test func `the whole cluster pings dead members about twice per period`() throws {
        var bench = try Bench(peers: Array(2...21))
        let dead = PeerID(rawValue: 21)
        bench.markDown(
            try #require(bench.node.local.table[dead]),
            by: MemberClaim(.dead, try #require(bench.node.member(dead)), by: Bench.id),
            to: .dead, at: bench.now)
        var tries = 0
        for _ in 0..<1_000 {
            bench.now = try #require(bench.node.nextRoundAt)
            bench.node.detector.prober.endOwn()
            bench.node.local.outbox.effects.removeAll()
            bench.node.startRound(at: bench.now)
            for case .send(_, Bench.address(21)) in bench.node.local.outbox.effects { tries += 1 }
        }
        // 2 of 20 members in each round.
        #expect((60...140).contains(tries), "\(tries)")
    }

    // MARK: Relays

    @Test func `a relay probes the subject and reports the result once`() throws {
        var bench = try Bench(peers: [2, 3])
        let effects = bench.receive([.indirectProbe(number: 7, subject: Self.two)], from: 3)
        var number: UInt32?
        for case .ping(let payload) in try records(effects, to: 2) { number = payload.number }
        let requested = try #require(number)
        _ = bench.receive([.echo(number: requested, incarnation: 4, seenAt: nil)], from: 3)
        #expect(bench.node.detector.prober.relayed.active.count == 1, "another's answer")
        let announced = try records(
            bench.receive([.echo(number: requested, incarnation: 4, seenAt: nil)], from: 2), to: 3)
        #expect(
            announced == [.vouch(number: 7, bootID: 10, incarnation: 4)]
                && bench.node.detector.prober.relayed.active.isEmpty)
        _ = bench.receive([.indirectProbe(number: 8, subject: Self.two)], from: 3)
        var nacks: [MonotonicInstant] = []
        let began = bench.now
        for case (let at, .send(let bytes, Bench.address(3))) in bench.run(for: .milliseconds(400)) {
            for case .nack(8) in try GossipCodec.decode(bytes) { nacks.append(at) }
        }
        #expect(nacks == [began + .milliseconds(150)] && bench.node.detector.prober.relayed.active.isEmpty)
    }

    @Test func `a relay nacks at once for itself, for an unknown member and above 128 probes`() throws {
        var bench = try Bench(peers: [2, 3])
        for subject in [UInt64(1), 99] {
            let said = try records(
                bench.receive([.indirectProbe(number: 7, subject: PeerID(rawValue: subject))], from: 3), to: 3)
            #expect(said == [.nack(number: 7)])
        }
        #expect(bench.node.counters.dropped.relays == 0)
        for number in UInt32(1)...129 {
            let said = try records(bench.receive([.indirectProbe(number: number, subject: Self.two)], from: 3), to: 3)
            #expect(said == (number > 128 ? [.nack(number: number)] : []))
        }
        #expect(bench.node.detector.prober.relayed.active.count == 128 && bench.node.counters.dropped.relays == 1)
    }

    @Test(arguments: [3, 40]) func `random members are distinct and never this node or an excluded one`(
        count: Int
    ) throws {
        var bench = try Bench(peers: (2...UInt64(count)).map { $0 })
        let excluded = [Self.two]
        for _ in 0..<300 {
            let picked = bench.node.local.randomLiveMembers(3, excluding: excluded)
            #expect(picked.count == min(3, count - 2) && Set(picked).count == picked.count)
            #expect(!picked.contains(Bench.id) && !picked.contains(Self.two))
        }
    }
}
