import ClusterModel
import Testing

@testable import Gossip

/// The roles in an accusation: accuser, confirmers and bystanders.
struct AccusationTests {
    private static let two = PeerID(rawValue: 2)

    private static func accuse(
        _ subject: UInt64, boot: UInt64 = 10, incarnation: UInt32 = 0, evidence: Suspicion.Evidence = .noAnswer
    ) -> Accusation {
        Accusation(
            subject: PeerID(rawValue: subject), bootID: boot, incarnation: incarnation, evidence: evidence)
    }

    private static func suspect(by accuser: UInt64, _ evidence: Suspicion.Evidence = .noAnswer) -> GossipRecord {
        .claim(
            MemberClaim(
                kind: .suspect, subject: two, bootID: 10, incarnation: 0, accuser: PeerID(rawValue: accuser),
                evidence: evidence))
    }

    /// This node's own accusation of member 2, private unless others confirm it.
    private static func accused(
        _ bench: inout Bench, isOwn: Bool = true, evidence: Suspicion.Evidence = .noAnswer,
        by accuser: PeerID = Bench.id
    ) {
        bench.setSuspicion(
            Suspicion(
                incarnation: 0, bootID: 10, accuser: accuser, evidence: evidence, isOwn: isOwn,
                membersUp: bench.node.upCount, damping: 1, at: bench.now), of: two)
    }

    private func suspicion(_ bench: Bench) -> Suspicion? { bench.node.local.table.suspicions[Self.two] }

    private func looks(_ bench: Bench) -> [Probe] {
        bench.node.detector.prober.probes.filter { $0.purpose != .scheduled }
    }

    // MARK: The confirmer

    @Test func `a confirmer clears a member seen within 0.4 periods, and otherwise probes it at once`() throws {
        for (milliseconds, isCleared) in [(399, true), (400, false)] {
            var bench = try Bench(peers: [2, 3, 4])
            _ = bench.receive([.nack(number: 1)], from: 2)
            _ = bench.run(for: .milliseconds(Int64(milliseconds)))
            let effects = bench.receive([.accuse(Self.accuse(2))], from: 3)
            let said = try records(effects, to: 3)
            #expect(said == (isCleared ? [.clear(subject: Self.two, bootID: 10, incarnation: 0)] : []))
            let connects = effects.contains {
                if case .connect(_, Bench.address(2), Self.two, .milliseconds(450)) = $0 { true } else { false }
            }
            #expect(connects != isCleared && looks(bench).isEmpty == isCleared)
        }
    }

    @Test func `a confirmer reports a newer incarnation and ignores another boot`() throws {
        var bench = try Bench(peers: [2, 3, 4])
        _ = bench.receive([.refute(Self.two, bootID: 10, incarnation: 1)], from: 4)
        var said = try records(bench.receive([.accuse(Self.accuse(2))], from: 3), to: 3)
        #expect(said == [.clear(subject: Self.two, bootID: 10, incarnation: 1)])
        said = try records(bench.receive([.accuse(Self.accuse(2, boot: 9, incarnation: 1))], from: 3), to: 3)
        #expect(said.isEmpty && looks(bench).isEmpty)
        said = try records(bench.receive([.accuse(Self.accuse(1))], from: 3), to: 3)
        #expect(said == [.clear(subject: Bench.id, bootID: 10, incarnation: 0)])
        said = try records(bench.receive([.accuse(Self.accuse(2, incarnation: 1))], from: 3), to: 3)
        #expect(said.isEmpty && looks(bench).count == 1)
    }

    @Test func `a confirmer confirms a dead member unless the accusation has an older incarnation`() throws {
        var bench = try Bench(peers: [2, 3, 4])
        _ = bench.receive([.refute(Self.two, bootID: 10, incarnation: 1)], from: 4)
        bench.markDown(
            try #require(bench.node.local.table[Self.two]),
            by: MemberClaim(.dead, try #require(bench.node.member(Self.two)), by: Bench.id), to: .dead, at: bench.now)
        for (incarnation, isConfirmed) in [(UInt32(0), false), (1, true), (2, true)] {
            let accusation = Self.accuse(2, incarnation: incarnation)
            let said = try records(bench.receive([.accuse(accusation)], from: 3), to: 3)
            #expect(said == (isConfirmed ? [.confirm(accusation)] : []), "\(incarnation)")
        }
    }

    @Test func `a confirmer answers at once from its own evidence, and probes on second-hand evidence`() throws {
        var bench = try Bench(peers: [2, 3, 4])
        Self.accused(&bench)
        var said = try records(bench.receive([.accuse(Self.accuse(2))], from: 3), to: 3)
        #expect(said == [.confirm(Self.accuse(2))] && looks(bench).isEmpty)
        said = try records(bench.receive([.accuse(Self.accuse(2, evidence: .accepted))], from: 3), to: 3)
        #expect(said.isEmpty && looks(bench).count == 1)
        bench = try Bench(peers: [2, 3, 4])
        Self.accused(&bench, isOwn: false, by: PeerID(rawValue: 4))
        said = try records(bench.receive([.accuse(Self.accuse(2))], from: 3), to: 3)
        #expect(said.isEmpty && looks(bench).count == 1)
    }

    @Test(arguments: [nil, .accepted, .refused] as [TCPProbeResult?])
    func `a failed confirmation probe is reported to all requesters without a new accusation`(
        outcome: TCPProbeResult?
    ) throws {
        var bench = try Bench(peers: [2, 3, 4, 5])
        _ = bench.receive([.accuse(Self.accuse(2))], from: 3)
        _ = bench.receive([.accuse(Self.accuse(2))], from: 4)
        let look = try #require(looks(bench).first)
        #expect(look.requesters.count == 2 && looks(bench).count == 1)
        let began = bench.now
        if let outcome { _ = bench.handle(.connectFinished(token: UInt64(look.number), outcome)) }
        var confirmed: [PeerAddress: [Accusation]] = [:]
        for (at, effect) in bench.run(for: .milliseconds(450)) {
            guard case .send(let bytes, let address) = effect else { continue }
            for case .confirm(let accusation) in try GossipCodec.decode(bytes) {
                confirmed[address, default: []].append(accusation)
                #expect(at - began == (outcome == .refused ? .milliseconds(250) : .milliseconds(450)))
            }
        }
        let evidence: Suspicion.Evidence = outcome == .refused ? .refused : outcome == .accepted ? .accepted : .noAnswer
        let expected = [Self.accuse(2, evidence: evidence)]
        #expect(confirmed == [Bench.address(3): expected, Bench.address(4): expected])
        #expect(suspicion(bench) == nil)
    }

    @Test func `a successful confirmation probe clears the member at up to eight requesters`() throws {
        var bench = try Bench(peers: Array(2...12))
        for peer in UInt64(3)...12 { _ = bench.receive([.accuse(Self.accuse(2))], from: peer) }
        let look = try #require(looks(bench).first)
        let effects = bench.receive([.echo(number: look.number, incarnation: 0, seenAt: nil)], from: 2)
        let announced = try (UInt64(3)...12).filter {
            try records(effects, to: $0).contains(.clear(subject: Self.two, bootID: 10, incarnation: 0))
        }
        #expect(announced == Array(3...10) && looks(bench).isEmpty)
    }

    // MARK: Confirmations

    @Test func `a confirmation counts only at the accuser, for the same boot and incarnation`() throws {
        var bench = try Bench(peers: Array(2...8))
        Self.accused(&bench)
        for accusation in [Self.accuse(2, boot: 9), Self.accuse(2, incarnation: 1), Self.accuse(3)] {
            _ = bench.receive([.confirm(accusation)], from: 4)
        }
        #expect(suspicion(bench)?.accusers == [Bench.id] && bench.state(of: 2) == .alive)
        _ = bench.receive([.confirm(Self.accuse(2))], from: 4)
        #expect(suspicion(bench)?.accusers.count == 2 && bench.state(of: 2) == .suspect)
        #expect(bench.node.counters.suspicions == 1)
        _ = bench.receive([.confirm(Self.accuse(2))], from: 5)
        #expect(suspicion(bench)?.accusers.count == 3 && bench.node.counters.suspicions == 1, "reported once")
        bench = try Bench(peers: Array(2...8))
        Self.accused(&bench, isOwn: false, by: PeerID(rawValue: 3))
        _ = bench.receive([.confirm(Self.accuse(2))], from: 4)
        #expect(suspicion(bench)?.accusers == [PeerID(rawValue: 3)])
    }

    @Test func `two refused connections cause an immediate verdict that is broadcast with its evidence`() throws {
        var bench = try Bench(peers: Array(2...8))
        Self.accused(&bench, evidence: .refused)
        _ = bench.receive([.confirm(Self.accuse(2, evidence: .refused))], from: 4)
        #expect(bench.state(of: 2) == .dead && bench.node.counters.deaths == 1)
        var announced: Set<Suspicion.Evidence> = []
        for case .send(let bytes, _) in bench.run(for: .milliseconds(20)).map(\.effect) {
            for case .claim(let claim) in try GossipCodec.decode(bytes) where claim.kind == .dead {
                announced.insert(claim.evidence)
            }
        }
        #expect(announced == [.refused])
        // A receiver accepts it at once.
        var other = try Bench(peers: Array(2...8))
        var claim = MemberClaim(
            kind: .dead, subject: Self.two, bootID: 10, incarnation: 0, accuser: PeerID(rawValue: 3))
        claim.evidence = .refused
        _ = other.receive([.claim(claim)], from: 3)
        #expect(other.state(of: 2) == .dead)
    }

    @Test func `an accuser asks five confirmers other than the accused, and five more after 0.7 periods`() throws {
        var bench = try Bench(peers: Array(2...20))
        var requested: [(at: MonotonicInstant, peer: PeerAddress)] = []
        var subject: PeerID?
        for (at, effect) in bench.run(for: .milliseconds(2_300)) {
            guard case .send(let bytes, let address) = effect else { continue }
            for case .accuse(let accusation) in try GossipCodec.decode(bytes) {
                subject = subject ?? accusation.subject
                if accusation.subject == subject { requested.append((at, address)) }
            }
        }
        let first = try #require(requested.first?.at)
        #expect(requested.filter { $0.at == first }.count == 5)
        let second = requested.filter { $0.at == first + .milliseconds(700) }
        #expect(second.count == 5)
        #expect(Set(requested.prefix(10).map(\.peer)).count == 10, "others than before")
        #expect(!requested.contains { $0.peer == subject.flatMap { bench.node.member($0)?.address } })
    }

    // MARK: Signs of life

    @Test func `any sign of life from the accused boot ends a private accusation`() throws {
        var bench = try Bench(peers: Array(2...8))
        Self.accused(&bench)
        _ = bench.receive([.clear(subject: Self.two, bootID: 9, incarnation: 5)], from: 4)
        #expect(suspicion(bench) != nil)
        _ = bench.receive([.clear(subject: Self.two, bootID: 10, incarnation: 0)], from: 4)
        #expect(suspicion(bench) == nil && bench.node.counters.accusationsCleared == 1)
        Self.accused(&bench)
        _ = bench.receive([.nack(number: 1)], from: 2, boot: 11)
        #expect(suspicion(bench) != nil)
        _ = bench.receive([.nack(number: 1)], from: 2)
        #expect(suspicion(bench) == nil && bench.node.counters.accusationsCleared == 2)
    }

    @Test func `a sign of life leaves a suspect at least one period to refute`() throws {
        let configuration = GossipConfiguration()
        for (accusers, expected) in [(UInt64(3), 2.5), (1, 10.0)] {
            var bench = try Bench(peers: Array(2...8))
            let began = bench.now
            Self.accused(&bench)
            for accuser in UInt64(3)..<(2 + accusers) { _ = bench.receive([.confirm(Self.accuse(2))], from: accuser) }
            var made = try #require(suspicion(bench))
            made.becomePublic(at: bench.now)
            made.finalProbeEndsAt = bench.now + .seconds(60)
            bench.setSuspicion(made, of: Self.two)
            bench.now = bench.now + .milliseconds(1_500)
            bench.handleAlive(Self.two, bootID: 10, incarnation: 0, at: bench.now)
            let after = try #require(suspicion(bench))
            #expect(abs((after.deadline(configuration, membersUp: 8) - began).inSeconds - expected) < 0.001)
            #expect(after.finalProbeEndsAt == nil && after.isPublic)
            bench.handleAlive(Self.two, bootID: 10, incarnation: 1, at: bench.now)
            #expect(suspicion(bench) == nil && bench.node.member(Self.two)?.incarnation == 1)
        }
    }

    // MARK: Bystanders

    @Test(arguments: [(.noAnswer, 3_500), (.accepted, 31_500)] as [(Suspicion.Evidence, Int64)])
    func `a bystander probes the suspect when the verdict is 1.5 periods late`(
        evidence: Suspicion.Evidence, milliseconds: Int64
    ) throws {
        var bench = try Bench(peers: Array(2...8))
        _ = bench.receive([Self.suspect(by: 3, evidence)], from: 3)
        let known = try #require(suspicion(bench))
        #expect(!known.isOwn && bench.state(of: 2) == .suspect)
        #expect(bench.dueAt(known) == bench.now + .milliseconds(milliseconds))
        #expect((bench.node.member(Self.two)?.condition == .stalled) == (evidence == .accepted))
        var looked: MonotonicInstant?
        let began = bench.now
        while looked == nil, let due = bench.wakeAt, due < began + .seconds(4) {
            bench.now = due
            _ = bench.handle(.timer)
            if bench.node.detector.prober.probes.contains(where: { $0.subject == Self.two && $0.purpose == .challenge })
            {
                looked = bench.now
            }
        }
        #expect(looked == (evidence == .noAnswer ? began + .milliseconds(milliseconds) : nil))
    }

    @Test func `a bystander takes over an accusation only once its verdict is due`() throws {
        for (seconds, evidence, isOwn) in [
            (1.9, Suspicion.Evidence.noAnswer, false), (2.0, .noAnswer, true), (9, .accepted, false),
        ] {
            var bench = try Bench(peers: Array(2...8))
            _ = bench.receive([Self.suspect(by: 3, evidence)], from: 3)
            var known = try #require(suspicion(bench))
            known.finalProbeEndsAt = bench.now + .seconds(90)
            bench.setSuspicion(known, of: Self.two)
            bench.now = bench.now + .seconds(seconds)
            bench.accuse(try #require(bench.node.local.table[Self.two]), evidence: evidence, at: bench.now)
            let after = try #require(suspicion(bench))
            #expect(after.isOwn == isOwn && after.accusers == [PeerID(rawValue: 3), Bench.id])
            #expect(after.finalProbeEndsAt == nil)
        }
    }

    @Test func `an accusation of another incarnation starts from scratch`() throws {
        var bench = try Bench(peers: Array(2...8))
        Self.accused(&bench, by: PeerID(rawValue: 3))
        var entry = try #require(bench.node.local.table[Self.two])
        entry.member.incarnation = 1
        bench.node.local.table.set(entry, at: bench.now)
        bench.accuse(entry, evidence: .noAnswer, at: bench.now)
        #expect(suspicion(bench)?.incarnation == 1 && suspicion(bench)?.accusers == [Bench.id])
        #expect(bench.node.counters.accusations == 1)
    }

    @Test func `flap damping applies to a member that returned from the dead, not to a restarted one`() throws {
        for restarts in [false, true] {
            var bench = try Bench(peers: Array(2...8))
            bench.markDown(
                try #require(bench.node.local.table[Self.two]),
                by: MemberClaim(.dead, try #require(bench.node.member(Self.two)), by: Bench.id), to: .dead,
                at: bench.now)
            let boot: UInt64 = restarts ? 11 : 10
            _ = bench.receive([.alive(Bench.alive(2, boot: boot, incarnation: 1))], from: 3)
            #expect(bench.node.counters.returns == (restarts ? 0 : 1))
            _ = bench.receive([Bench.claim(.suspect, 2, boot: boot, incarnation: 1, by: 3)], from: 3)
            #expect(suspicion(bench)?.damping == (restarts ? 1 : 2))
            bench.setSuspicion(nil, of: Self.two)
            bench.accuse(try #require(bench.node.local.table[Self.two]), evidence: .noAnswer, at: bench.now)
            #expect(suspicion(bench)?.damping == (restarts ? 1 : 2))
        }
    }
}
