import ClusterModel
import Testing

@testable import Gossip

/// One node under test, with peers that the test scripts.
struct Bench {
    static let id = PeerID(rawValue: 1)
    static let address = PeerAddress(host: "10.0.0.1", port: 1)
    let period = Duration.seconds(1)
    var now = MonotonicInstant(nanoseconds: 5_000_000_000_000)
    var node: Membership
    var wakeAt: MonotonicInstant?

    init(
        configuration: GossipConfiguration = GossipConfiguration(), peers: [UInt64] = [], seeds: [PeerAddress] = [],
        remembered: [MemberSnapshot] = []
    ) throws {
        node = try Membership(
            configuration: configuration, id: Self.id, bootID: 10,
            metadata: MemberMetadata(name: "own", address: Self.address, slots: 2), remembered: remembered,
            random: SplitMix64(seed: 1), now: now)
        if seeds.isEmpty { _ = handle(.join(seeds: [])) }
        for peer in peers { _ = receive([.alive(Self.alive(peer))], from: peer) }
    }

    static func address(_ peer: UInt64) -> PeerAddress { PeerAddress(host: "10.0.0.\(peer)", port: 1) }

    static func alive(_ peer: UInt64, boot: UInt64 = 10, incarnation: UInt32 = 0) -> AliveRecord {
        AliveRecord(
            id: PeerID(rawValue: peer), bootID: boot, incarnation: incarnation,
            metadata: MemberMetadata(name: "n\(peer)", address: address(peer)))
    }

    static func claim(
        _ kind: MemberClaim.Kind, _ subject: UInt64, boot: UInt64 = 10, incarnation: UInt32 = 0, by accuser: UInt64 = 99
    ) -> GossipRecord {
        .claim(
            MemberClaim(
                kind: kind, subject: PeerID(rawValue: subject), bootID: boot, incarnation: incarnation,
                accuser: PeerID(rawValue: accuser)))
    }

    mutating func handle(_ event: Membership.Event) -> [Membership.Effect] {
        let effects = node.handle(event, at: now)
        for case .wake(let instant) in effects { wakeAt = instant }
        return effects
    }

    mutating func receive(
        _ records: [GossipRecord], from peer: UInt64, boot: UInt64 = 10, source: PeerAddress? = nil
    ) -> [Membership.Effect] {
        handle(
            .datagram(
                GossipCodec.encode(records), from: source ?? Self.address(peer), sender: PeerID(rawValue: peer),
                bootID: boot))
    }

    /// Follows the wakes until `duration` has passed, and returns the effects with their times.
    mutating func run(for duration: Duration) -> [(at: MonotonicInstant, effect: Membership.Effect)] {
        let end = now + duration
        var seen: [(MonotonicInstant, Membership.Effect)] = []
        while let due = wakeAt, due <= end {
            now = due
            wakeAt = nil
            seen += handle(.timer).map { (now, $0) }
        }
        now = end
        return seen
    }

    func state(of peer: UInt64) -> Member.State? { node.member(PeerID(rawValue: peer))?.state }
}

/// The records that went to `peer`.
func records(_ effects: [Membership.Effect], to peer: UInt64) throws -> [GossipRecord] {
    try effects.flatMap { effect -> [GossipRecord] in
        guard case .send(let bytes, Bench.address(peer)) = effect else { return [] }
        return try GossipCodec.decode(bytes)
    }
}

struct MembershipTests {
    @Test func `a lone node only schedules its first round`() throws {
        var bench = try Bench(seeds: [Bench.address(9)])
        let effects = bench.handle(.join(seeds: []))
        let first = try #require(bench.wakeAt)
        #expect(effects == [.wake(at: first)])
        #expect(first > bench.now && first - bench.now <= bench.period)
    }

    @Test func `a seed is contacted at once, retried after a failure, and reported once`() throws {
        var bench = try Bench(seeds: [Bench.address(9)])
        var requested: [MonotonicInstant] = []
        var notices: [GossipNotice] = []
        var effects = bench.handle(.join(seeds: [Bench.address(9)])).map { (bench.now, $0) }
        for _ in 0..<6 {
            for case (let at, .exchange(let id, let address, nil, _)) in effects {
                #expect(address == Bench.address(9))
                requested.append(at)
                for case .notice(let notice) in bench.handle(.exchangeFailed(id)) { notices.append(notice) }
            }
            effects = []
            while effects.isEmpty, let due = bench.wakeAt {
                bench.now = due
                for effect in bench.handle(.timer) where effect == .lookUpSeeds {
                    // Names are looked up before each try.
                    effects = bench.handle(.seedsResolved([Bench.address(9)])).map { (bench.now, $0) }
                }
            }
        }
        let waits = zip(requested.dropFirst(), requested).map { ($0 - $1).inSeconds }
        for (wait, expected) in zip(waits, [1.0, 2, 4, 8, 16]) { #expect(abs(wait - expected) <= expected * 0.11) }
        #expect(notices == [.seedUnreachable(Bench.address(9))])
    }

    @Test func `a ping gets one ack with its number at its source address`() throws {
        var bench = try Bench(peers: [2])
        let ping = GossipRecord.ping(
            ProbePayload(number: 77, stateHash: bench.node.stateHash, upCount: 2, mapRoot: 0, load: LoadRecord()))
        let answer = try records(bench.receive([ping], from: 2), to: 2)
        let acks = answer.filter { if case .ack(0, let payload, nil) = $0 { payload.number == 77 } else { false } }
        #expect(acks.count == 1)
    }

    @Test func `a datagram full of requests causes a bounded number of replies`() throws {
        var bench = try Bench(peers: [2, 3])
        let flood = Array(repeating: GossipRecord.indirectProbe(number: 1, subject: PeerID(rawValue: 3)), count: 60)
        let sends = bench.receive(flood, from: 2).filter { if case .send = $0 { true } else { false } }
        #expect(sends.count == GossipCodec.requestsMax)
    }

    @Test func `a silent member gets 3 pings, 4 indirect probes and a TCP probe, and a private accusation`()
        throws
    {
        var bench = try Bench(peers: [2, 3, 4, 5, 6, 7])
        var target: UInt64?
        var seen = (pings: 0, relays: Set<UInt64>(), connections: 0, accusations: Set<UInt64>())
        var accusedAfter: Duration?
        var began = bench.now
        for (at, effect) in bench.run(for: .milliseconds(1_700)) where accusedAfter.map({ $0 >= at - began }) ?? true {
            if case .report(let change) = effect { #expect(change.kind != .suspected) }
            if case .connect(_, _, let peer, _) = effect, peer.rawValue == target { seen.connections += 1 }
            guard case .send(let bytes, let address) = effect else { continue }
            let peer = try #require((2...7).first { Bench.address($0) == address })
            for record in try GossipCodec.decode(bytes) {
                if case .ping = record, target == nil { (target, began) = (peer, at) }
                if case .ping = record, peer == target { seen.pings += 1 }
                if case .indirectProbe(_, let subject) = record, subject.rawValue == target { seen.relays.insert(peer) }
                if case .accuse(let accusation) = record, accusation.subject.rawValue == target {
                    seen.accusations.insert(peer)
                    accusedAfter = at - began
                }
            }
        }
        #expect(seen.pings == 3 && seen.relays.count == 4 && seen.connections == 1)
        #expect(accusedAfter == .milliseconds(450) && seen.accusations.count >= 4)
        // No relay sent a nack, so the fault may be local.
        #expect(bench.node.localHealthScore > 0)
    }

    @Test func `a relay's vouch prevents an accusation`() throws {
        var bench = try Bench(peers: [2, 3])
        var reports: [MemberChange] = []
        let end = bench.now + .seconds(5)
        while bench.now < end, let due = bench.wakeAt {
            bench.now = due
            for effect in bench.handle(.timer) {
                if case .report(let change) = effect { reports.append(change) }
                guard case .send(let bytes, let address) = effect,
                    let relay = [2, 3].first(where: { Bench.address($0) == address })
                else { continue }
                for case .indirectProbe(let number, _) in try GossipCodec.decode(bytes) {
                    _ = bench.receive([.vouch(number: number, bootID: 10, incarnation: 0)], from: relay)
                }
            }
        }
        #expect(reports.isEmpty)
    }

    @Test(arguments: [MemberClaim.Kind.suspect, .dead])
    func `an accused node raises its incarnation and broadcasts that`(kind: MemberClaim.Kind) throws {
        var bench = try Bench(peers: [2])
        _ = bench.receive([Bench.claim(kind, 1, incarnation: 4)], from: 2)
        #expect(bench.node.own.incarnation == 5)
        let said = try records(bench.run(for: .milliseconds(20)).map(\.effect), to: 2)
        #expect(said.contains(AliveRecord(bench.node.own).refutation))
        // An old accusation changes nothing more.
        _ = bench.receive([Bench.claim(kind, 1, incarnation: 4)], from: 2)
        #expect(bench.node.own.incarnation == 5)
    }

    /// The initial state, the record, and the expected state.
    ///
    /// The member starts with boot ID 10 and incarnation 1.
    @Test(arguments: [
        (Member.State.alive, Bench.claim(.suspect, 2, incarnation: 0), Member.State.alive),
        (.alive, Bench.claim(.suspect, 2, incarnation: 1), .suspect),
        (.alive, Bench.claim(.dead, 2, incarnation: 1), .alive),
        (.alive, Bench.claim(.dead, 2, incarnation: 0), .alive),
        (.alive, Bench.claim(.dead, 2, boot: 9, incarnation: 9), .alive),
        (.suspect, .alive(Bench.alive(2, incarnation: 1)), .suspect),
        (.suspect, .alive(Bench.alive(2, incarnation: 2)), .alive),
        (.suspect, Bench.claim(.dead, 2, incarnation: 1), .dead),
        (.dead, .alive(Bench.alive(2, incarnation: 1)), .dead),
        (.dead, .alive(Bench.alive(2, incarnation: 2)), .alive),
        (.dead, Bench.claim(.suspect, 2, incarnation: 5), .dead),
        (.dead, Bench.claim(.left, 2, incarnation: 1), .left),
        (.left, .alive(Bench.alive(2, incarnation: 9)), .left),
        (.left, Bench.claim(.dead, 2, incarnation: 9), .left),
        (.left, .alive(Bench.alive(2, boot: 11)), .alive),
        (.dead, .alive(Bench.alive(2, boot: 11)), .alive),
        (.alive, .alive(Bench.alive(2, boot: 9, incarnation: 9)), .alive),
        (.alive, Bench.claim(.suspect, 2, boot: 9, incarnation: 9), .alive),
        (.alive, Bench.claim(.left, 2, boot: 9, incarnation: 9), .alive),
        (.suspect, Bench.claim(.dead, 2, boot: 9, incarnation: 9), .suspect),
    ])
    func `records change a member's state according to incarnation and boot ID`(
        before: Member.State, record: GossipRecord, after: Member.State
    ) throws {
        var bench = try Bench(peers: [3])
        _ = bench.receive([.alive(Bench.alive(2, incarnation: 1))], from: 3)
        switch before {
        case .alive: break
        case .suspect, .dead:
            _ = bench.receive([Bench.claim(.suspect, 2, incarnation: 1)], from: 3)
            _ = bench.run(for: bench.period * ProbeTiming.verdictAfter)
            if before == .dead { _ = bench.receive([Bench.claim(.dead, 2, incarnation: 1)], from: 3) }
        case .left: _ = bench.receive([Bench.claim(.left, 2, incarnation: 1)], from: 3)
        }
        #expect(bench.state(of: 2) == before)
        _ = bench.receive([record], from: 3)
        #expect(bench.state(of: 2) == after)
    }

    @Test func `a paused node discards its probes and extends its suspicions`() throws {
        var bench = try Bench(peers: [2, 3])
        while !bench.node.detector.prober.probes.contains(where: { $0.purpose == .scheduled }), let due = bench.wakeAt {
            bench.now = due
            _ = bench.handle(.timer)
        }
        _ = bench.receive([Bench.claim(.suspect, 2)], from: 3)
        let before = try #require(bench.node.local.table.suspicions[PeerID(rawValue: 2)]).startedAt
        bench.now = bench.now + .seconds(3)
        let effects = bench.handle(.timer)
        guard case .notice(.eventLoopStalled(let late)) = effects.first else {
            return #expect(Bool(false), "\(effects)")
        }
        #expect(late > .seconds(2))
        #expect(bench.node.local.table.suspicions[PeerID(rawValue: 2)]?.startedAt == before + late)
        // Further datagrams from the same pause do not count as another pause.
        let next = bench.receive([.nack(number: 1)], from: 3)
        #expect(!next.contains { if case .notice = $0 { true } else { false } })
        #expect(bench.state(of: 3) == .alive)
    }

    @Test func `a malformed datagram is reported and changes nothing`() throws {
        var bench = try Bench(peers: [2])
        let hash = bench.node.stateHash
        let effects = bench.handle(
            .datagram([1, 2, 3], from: Bench.address(2), sender: PeerID(rawValue: 2), bootID: 10))
        #expect(effects == [.notice(.malformed(from: Bench.address(2), .truncated))])
        #expect(bench.node.stateHash == hash)
    }

    @Test func `this node's identity with a higher boot ID is reported once`() throws {
        var bench = try Bench(peers: [2])
        let first = bench.receive([.alive(Bench.alive(1, boot: 11))], from: 2)
        #expect(first.contains(.notice(.identityConflict(Bench.address(1)))))
        let second = bench.receive([.alive(Bench.alive(1, boot: 11))], from: 2)
        #expect(!second.contains(.notice(.identityConflict(Bench.address(1)))))
    }

    @Test func `a user record is delivered once and only from a known member`() throws {
        var bench = try Bench(peers: [2, 3])
        let record = GossipRecord.user(UserRecord(origin: PeerID(rawValue: 2), bootID: 10, sequence: 1, bytes: [7]))
        let stranger = GossipRecord.user(UserRecord(origin: PeerID(rawValue: 8), bootID: 10, sequence: 1, bytes: [7]))
        let deliver = Membership.Effect.deliver([7], from: PeerID(rawValue: 2))
        #expect(
            bench.receive([record, stranger], from: 3).filter { if case .deliver = $0 { true } else { false } } == [
                deliver
            ])
        #expect(!bench.receive([record], from: 2).contains(deliver))
    }

    @Test func `a lone node finishes its leave at once`() throws {
        var bench = try Bench()
        _ = bench.handle(.leave)
        #expect(bench.run(for: .milliseconds(1)).map(\.effect).contains(.leaveFinished))
        #expect(bench.handle(.timer).isEmpty)
    }

    @Test func `a snapshot lists the peers and is written at most once per interval`() throws {
        var bench = try Bench(peers: [2])
        var written: [(MonotonicInstant, [MemberSnapshot])] = []
        for case (let at, .persist(let members)) in bench.run(for: .milliseconds(500)) { written.append((at, members)) }
        _ = bench.receive([.alive(Bench.alive(3))], from: 2)
        for case (let at, .persist(let members)) in bench.run(for: .seconds(6)) { written.append((at, members)) }
        #expect(written.map { $0.1.map(\.id.rawValue).sorted() } == [[2], [2, 3]])
        #expect(written[1].0 - written[0].0 >= .seconds(5))
    }

    @Test func `an out-of-range configuration value is reported with its key`() {
        var configuration = GossipConfiguration()
        configuration.packetLimit = 511
        #expect(throws: GossipConfigurationError.outOfRange(key: "packetLimit", value: "511", allowed: "512...65507")) {
            try Membership(
                configuration: configuration, id: Bench.id, bootID: 1,
                metadata: MemberMetadata(name: "a", address: Bench.address), random: SplitMix64(seed: 1), now: .zero)
        }
    }
}

struct SuspicionTests {
    private static func suspicion(
        membersUp: Int, accusers: Int, evidence: Suspicion.Evidence, damping: Double = 1
    ) -> Suspicion {
        var suspicion = Suspicion(
            incarnation: 0, bootID: 1, accuser: PeerID(rawValue: 0), evidence: evidence, isOwn: true,
            membersUp: membersUp, damping: damping, at: .zero)
        for accuser in 1..<max(2, accusers) where accuser < accusers {
            suspicion.confirm(by: PeerID(rawValue: UInt64(accuser)), evidence: evidence)
        }
        return suspicion
    }

    /// Members up, accusers, evidence, periods until the verdict.
    @Test(
        arguments: [
            (2, 1, .noAnswer, 2.0), (3, 1, .noAnswer, 6), (3, 2, .noAnswer, 2), (64, 1, .noAnswer, 16),
            (64, 3, .noAnswer, 2),
            (64, 1, .refused, 16), (64, 2, .refused, 0), (2, 1, .refused, 0), (64, 4, .accepted, 30),
        ] as [(Int, Int, Suspicion.Evidence, Double)])
    func `the suspicion timeout depends on the accusers and the evidence`(
        membersUp: Int, accusers: Int, evidence: Suspicion.Evidence, periods: Double
    ) {
        let suspicion = Self.suspicion(membersUp: membersUp, accusers: accusers, evidence: evidence)
        let wait = (suspicion.deadline(GossipConfiguration(), membersUp: membersUp) - .zero).inSeconds
        #expect(abs(wait - periods) < 0.001)
    }

    @Test func `an accuser counts once, and one accuser does not make a suspicion public`() {
        var suspicion = Self.suspicion(membersUp: 9, accusers: 1, evidence: .noAnswer)
        suspicion.confirm(by: PeerID(rawValue: 0), evidence: .noAnswer)
        #expect(suspicion.accusers.count == 1 && !suspicion.isReadyToPublish)
        suspicion.confirm(by: PeerID(rawValue: 1), evidence: .noAnswer)
        #expect(suspicion.accusers.count == 2 && suspicion.isReadyToPublish)
    }

    @Test func `a member that returned from the dead has a longer timeout for ten minutes`() {
        var returns = FlapCounter()
        #expect(returns.factor(at: .zero) == 1)
        let factors = (0..<5).map { _ in
            returns.countReturn(at: .zero)
            return returns.factor(at: .zero)
        }
        #expect(factors == [2, 4, 8, 8, 8])
        #expect(returns.factor(at: .zero + .seconds(601)) == 1)
    }
}

struct ProbeScheduleTests {
    @Test(arguments: [2, 3, 8, 33])
    func `each member is probed once per round and each pair meets in n - 1 rounds`(count: Int) {
        let members = (0..<count).map { PeerID(rawValue: UInt64($0) * 7) }
        var pairs: Set<[PeerID]> = []
        for round in Int64(-5)..<Int64(count - 6) {
            let targets = members.compactMap { ProbeSchedule.target(inRound: round, among: members, own: $0) }
            #expect(Set(targets).count == count)
            for (own, target) in zip(members, targets) {
                #expect(own != target)
                pairs.insert([own, target])
            }
        }
        #expect(pairs.count == count * (count - 1))
    }

    @Test func `each round starts where the previous one ends`() {
        let schedule = ProbeSchedule(
            period: .seconds(1), wallClockOffset: .milliseconds(1_700), id: PeerID(rawValue: 3))
        for offset in stride(from: Int64(-3_000), to: 3_000, by: 37) {
            let now = MonotonicInstant(nanoseconds: offset * 1_000_000)
            let round = schedule.round(at: now)
            #expect(schedule.start(ofRound: round) <= now && now < schedule.start(ofRound: round + 1))
        }
    }
}
