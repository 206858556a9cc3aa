import ClusterModel
import Testing

@testable import Gossip

/// Full state exchanges: what is merged, what is challenged, and what a node sends.
struct MergeTests {
    private static let two = PeerID(rawValue: 2)
    private static let three = PeerID(rawValue: 3)

    private static func entry(
        _ peer: UInt64, _ state: Member.State, boot: UInt64 = 10, incarnation: UInt32 = 0, load: LoadRecord? = nil
    ) -> StateMessage.Entry {
        StateMessage.Entry(
            state: state, alive: Bench.alive(peer, boot: boot, incarnation: incarnation), load: load ?? LoadRecord(),
            loadAge: load == nil ? StateMessage.Entry.ageUnknown : 100, cacheSummary: GossipCodecTests.cacheSummary)
    }

    private static func state(_ entries: [StateMessage.Entry], from sender: PeerID = two) -> [UInt8] {
        StateMessage(sender: sender, bootID: 10, entries: entries).encoded()
    }

    private func sends(_ effects: [Membership.Effect]) throws -> [(to: PeerAddress, records: [GossipRecord])] {
        try effects.compactMap { effect in
            guard case .send(let bytes, let address) = effect else { return nil }
            return (address, try GossipCodec.decode(bytes))
        }
    }

    private func answer(_ effects: [Membership.Effect]) throws -> StateMessage? {
        for case .answerExchange(_, let bytes?) in effects { return try StateMessage(decoding: bytes) }
        return nil
    }

    private func kinds(_ effects: [Membership.Effect]) -> [MemberChange.Kind] {
        effects.compactMap { if case .report(let change) = $0 { change.kind } else { nil } }
    }

    private func exchanges(_ effects: [Membership.Effect]) -> [(id: Membership.ExchangeID, to: PeerAddress)] {
        effects.compactMap { if case .exchange(let id, let address, _, _) = $0 { (id, address) } else { nil } }
    }

    private func down(_ bench: inout Bench, _ peer: UInt64, to state: Member.State = .dead) throws {
        let entry = try #require(bench.node.local.table[PeerID(rawValue: peer)])
        bench.markDown(entry, by: MemberClaim(.dead, entry.member, by: Bench.id), to: state, at: bench.now)
    }

    // MARK: Merging

    @Test func `a state message adds members with their loads, and only the sender's cache summary`() throws {
        var bench = try Bench()
        var load = LoadRecord()
        load.running = 3
        load.sequence = 4
        let message = Self.state([Self.entry(2, .alive, load: load), Self.entry(3, .alive, load: load)])
        let effects = bench.handle(.exchangeRequested(token: 1, message))
        #expect(kinds(effects).filter { $0 == .joined }.count == 2)
        for id in [Self.two, Self.three] {
            #expect(bench.node.member(id)?.load.running == 3)
            #expect(bench.node.member(id)?.loadAge(at: bench.now) == .seconds(1))
        }
        #expect(bench.node.member(Self.two)?.cacheSummary == GossipCodecTests.cacheSummary)
        #expect(bench.node.member(Self.three)?.cacheSummary == CacheSummary())
    }

    @Test func `a joining node rebroadcasts nothing, and a member rebroadcasts new members`() throws {
        for (peers, count) in [([UInt64](), 0), ([4], 2)] {
            var bench = try Bench(peers: peers)
            bench.node.local.outbox.dissemination = Dissemination(bytesPerSecond: 64_000, at: bench.now)
            let message = Self.state([Self.entry(2, .alive), Self.entry(3, .alive)])
            _ = bench.handle(.exchangeRequested(token: 1, message))
            #expect(bench.node.local.outbox.dissemination.counts[0] == count)
        }
    }

    /// The local state (nil: unknown), the peer's state with boot ID and incarnation, the result, and the report.
    @Test(
        arguments: [
            (nil, .dead, 10, 0, .dead, []), (nil, .left, 10, 0, .left, []),
            (.alive, .dead, 11, 0, .dead, [.died]), (.alive, .left, 11, 0, .left, [.left]),
            (.dead, .dead, 11, 0, .dead, []), (.alive, .left, 10, 0, .left, [.left]),
            (.alive, .dead, 10, 0, .alive, []), (.alive, .left, 9, 5, .alive, []),
            (.dead, .alive, 10, 0, .dead, []), (.dead, .alive, 10, 1, .alive, [.returned]),
        ] as [(Member.State?, Member.State, UInt64, UInt32, Member.State, [MemberChange.Kind])])
    func `a new tombstone is merged, and the death of a live member is only challenged`(
        here: Member.State?, there: Member.State, boot: UInt64, incarnation: UInt32, after: Member.State,
        reported: [MemberChange.Kind]
    ) throws {
        var bench = try Bench(peers: here == nil ? [2, 4] : [2, 3, 4])
        if here == .dead { try down(&bench, 3) }
        bench.node.local.outbox.effects.removeAll()
        let message = Self.state([Self.entry(2, .alive), Self.entry(3, there, boot: boot, incarnation: incarnation)])
        let effects = bench.handle(.exchangeRequested(token: 1, message))
        #expect(bench.state(of: 3) == after)
        #expect(kinds(effects).filter { $0 != .cacheSummary } == reported)
        if after == .dead || after == .left, here != .dead {
            #expect(bench.node.local.table[Self.three]?.downSince == bench.now)
        }
        // The member itself is told that it is dead in one of the tables.
        let announced = try sends(effects).filter { $0.to == Bench.address(3) }.flatMap(\.records)
        let isQueried =
            (here == .alive && there == .dead && boot == 10) || (here == .dead && there == .alive && after == .dead)
        #expect(
            announced.contains { if case .claim(let claim) = $0 { claim.kind == .dead } else { false } } == isQueried)
        #expect(announced.contains { if case .ping = $0 { true } else { false } } == isQueried)
    }

    @Test func `a death of an older boot or incarnation causes no challenge`() throws {
        for (boot, incarnation, isChallenged) in [(UInt64(9), UInt32(2), false), (10, 1, false), (10, 2, true)] {
            var bench = try Bench(peers: [2, 4])
            _ = bench.receive([.alive(Bench.alive(3, incarnation: 2))], from: 4)
            let message = Self.state([Self.entry(3, .dead, boot: boot, incarnation: incarnation)])
            let effects = bench.handle(.exchangeRequested(token: 1, message))
            #expect(try sends(effects).contains { $0.to == Bench.address(3) } == isChallenged)
            #expect(bench.node.detector.prober.probes.contains { $0.purpose == .challenge } == isChallenged)
        }
    }

    @Test func `a dead member that a peer lists as alive is pinged only if the boot IDs match`() throws {
        for (boot, incarnation, isQueried) in [(9, 0, false), (9, 7, false), (10, 0, true), (11, 0, false)]
            as [(UInt64, UInt32, Bool)]
        {
            var bench = try Bench(peers: [2, 3])
            try down(&bench, 2)
            let entry = Self.entry(2, .alive, boot: boot, incarnation: incarnation)
            let sent = try sends(bench.handle(.exchangeRequested(token: 1, Self.state([entry], from: Self.three))))
            #expect(sent.map(\.to) == (isQueried ? [Bench.address(2)] : []), "boot \(boot)")
            #expect(sent.allSatisfy { $0.records.first == Bench.claim(.dead, 2, by: 1) })
            #expect(bench.state(of: 2) == (boot == 11 ? .alive : .dead))
        }
    }

    @Test func `one state message causes at most 1024 challenges`() throws {
        var bench = try Bench(peers: [2])
        let peers = UInt64(1_000)..<2_100
        for peer in peers {
            bench.node.local.table.set(
                MemberTable.Entry(
                    member: Member(
                        id: PeerID(rawValue: peer), bootID: 10, incarnation: 0, state: .alive,
                        metadata: MemberMetadata(name: "n", address: Bench.address(peer)), load: LoadRecord())),
                at: bench.now)
        }
        let effects = bench.handle(.exchangeRequested(token: 1, Self.state(peers.map { Self.entry($0, .dead) })))
        let announced = try sends(effects).filter {
            $0.records.contains { if case .claim = $0 { true } else { false } }
        }
        #expect(Set(announced.map(\.to)).count == 1_024)
        #expect(bench.node.detector.prober.probes.count == 1_024)
    }

    /// A bench with member 2 and a table filled with members in `state`, of which the first has been down longest.
    private func full(of state: Member.State) throws -> Bench {
        var bench = try Bench(peers: [2])
        for peer in UInt64(1_000)..<1_000 + 16_382 {
            let member = Member(
                id: PeerID(rawValue: peer), bootID: 10, incarnation: 0, state: state,
                metadata: MemberMetadata(name: "n", address: Bench.address(3)), load: LoadRecord())
            let downSince = state == .left ? bench.now + .milliseconds(Int(peer)) : nil
            bench.node.local.table.set(MemberTable.Entry(member: member, downSince: downSince), at: bench.now)
        }
        #expect(bench.node.footprint.members == 16_384 && bench.node.local.table.isFull)
        return bench
    }

    @Test func `a table full of live members refuses, counts and reports further members`() throws {
        var bench = try full(of: .alive)
        let effects = bench.receive([.alive(Bench.alive(50))], from: 2)
        #expect(effects.contains(.notice(.tableFull(members: 16_384))))
        _ = bench.handle(.exchangeRequested(token: 1, Self.state([Self.entry(51, .dead)])))
        #expect(bench.node.footprint.members == 16_384 && bench.node.counters.dropped.members == 1)
        bench.node.local.table.forget(PeerID(rawValue: 1_000), at: bench.now)
        #expect(!bench.node.local.table.isFull)
        _ = bench.receive([.alive(Bench.alive(50))], from: 2)
        #expect(bench.state(of: 50) == .alive && bench.node.local.table.isFull)
    }

    @Test func `a new member evicts the oldest tombstone from a full table`() throws {
        var bench = try full(of: .left)
        _ = bench.receive([.alive(Bench.alive(50))], from: 2)
        #expect(bench.state(of: 50) == .alive && bench.node.local.table.isFull)
        #expect(bench.state(of: 1_000) == nil && bench.state(of: 1_001) == .left)
        // The tombstone of an unknown member evicts nothing.
        _ = bench.handle(.exchangeRequested(token: 1, Self.state([Self.entry(51, .dead)])))
        #expect(bench.state(of: 51) == nil && bench.state(of: 1_001) == .left)
        #expect(bench.node.counters.dropped.members == 0)
    }

    @Test func `a tombstone keeps its age across exchanges and expires everywhere at the same time`() throws {
        var bench = try Bench(peers: [2, 3])
        try down(&bench, 3)
        bench.now = bench.now + .seconds(3_600)
        let announced = try #require(try answer(bench.handle(.exchangeRequested(token: 1, Self.state([])))))
        let tombstone = try #require(announced.entries.first { $0.alive.id == Self.three })
        #expect(tombstone.downAge == 3_600)
        #expect(announced.entries.first { $0.alive.id == Self.two }?.downAge == 0)

        var other = try Bench(peers: [2])
        _ = other.handle(.exchangeRequested(token: 1, Self.state([tombstone])))
        #expect(other.node.local.table[Self.three]?.downSince == other.now + .seconds(-3_600))
        let lifetime = GossipConfiguration().tombstoneTTL

        var old = tombstone
        old.downAge = UInt32(lifetime.components.seconds)
        var third = try Bench(peers: [2])
        _ = third.handle(.exchangeRequested(token: 1, Self.state([old])))
        #expect(third.state(of: 3) == nil)
    }

    @Test func `a state message about this node causes a refutation or reveals a clone`() throws {
        func handled(_ state: Member.State, boot: UInt64) throws -> (Bench, [Membership.Effect]) {
            var bench = try Bench(peers: [2])
            let entry = StateMessage.Entry(
                state: state,
                alive: AliveRecord(
                    id: Bench.id, bootID: boot, incarnation: 0,
                    metadata: MemberMetadata(name: "own", address: Bench.address)),
                load: LoadRecord(), loadAge: StateMessage.Entry.ageUnknown, cacheSummary: CacheSummary())
            let effects = bench.handle(.exchangeRequested(token: 1, Self.state([entry])))
            return (bench, effects)
        }
        for state in [Member.State.suspect, .dead, .left] {
            #expect(try handled(state, boot: 10).0.node.own.incarnation == 1, "\(state)")
        }
        for state in [Member.State.alive, .suspect, .dead, .left] {
            let wanted = Membership.Effect.bootIDNeeded(above: 11)
            #expect(try handled(state, boot: 11).1.contains(wanted), "\(state)")
            #expect(try handled(state, boot: 9).0.node.own.incarnation == 0)
        }
    }

    // MARK: Sending state

    @Test func `a state message starts with its sender and lists all members from a random position`() throws {
        var bench = try Bench(peers: Array(2...9))
        var second: Set<PeerID> = []
        for _ in 0..<20 {
            let message = try #require(try answer(bench.handle(.exchangeRequested(token: 1, Self.state([])))))
            #expect(message.entries.count == 9 && message.entries[0].alive.id == Bench.id)
            second.insert(message.entries[1].alive.id)
        }
        #expect(second.count > 3)
    }

    @Test func `a requester whose identity is in use receives the existing member's record`() throws {
        for (isDown, expected) in [(false, UInt64(10)), (true, 11)] {
            var bench = try Bench(peers: [2, 3])
            if isDown { try down(&bench, 2) }
            let effects = bench.handle(.exchangeRequested(token: 1, Self.state([Self.entry(2, .alive, boot: 11)])))
            let said = try #require(try answer(effects)).entries.first { $0.alive.id == Self.two }
            #expect(said?.alive.bootID == expected)
        }
    }

    @Test func `a malformed state message is reported and gets no answer`() throws {
        var bench = try Bench(peers: [2])
        let effects = bench.handle(.exchangeRequested(token: 1, [9]))
        #expect(effects.contains(.answerExchange(token: 1, nil)))
        #expect(effects.contains { if case .notice(.malformed(nil, _)) = $0 { true } else { false } })
        #expect(bench.node.counters.dropped.malformed == 1)
    }

    // MARK: Joining

    @Test func `a malformed answer counts as a seed failure, and a seed that is this node is not reported`() throws {
        var bench = try Bench(seeds: [Bench.address(9)])
        var requested = try #require(exchanges(bench.handle(.join(seeds: [Bench.address(9), Bench.address]))).first)
        #expect(requested.to == Bench.address(9) && bench.node.joining.seeds.count == 1)
        #expect(
            bench.handle(.exchangeAnswered(requested.id, [9])).contains(.notice(.seedUnreachable(Bench.address(9)))))
        #expect(bench.node.counters.dropped.malformed == 1)
        bench.now = bench.now + .milliseconds(1_100)
        _ = bench.handle(.timer)
        let looked = bench.handle(.seedsResolved([Bench.address(9), Bench.address]))
        #expect(bench.node.joining.seeds.count == 1)
        requested = try #require(exchanges(looked).first)
        let own = Self.state([], from: Bench.id)
        let effects = bench.handle(.exchangeAnswered(requested.id, own))
        #expect(!effects.contains { if case .notice = $0 { true } else { false } })
    }

    @Test func `an unanswered exchange with a seed times out after ten periods`() throws {
        var bench = try Bench(seeds: [Bench.address(9)])
        _ = bench.handle(.join(seeds: [Bench.address(9)]))
        let began = bench.now
        let failed = bench.run(for: .seconds(12)).first { $0.effect == .notice(.seedUnreachable(Bench.address(9))) }
        #expect(failed.map { $0.at - began >= .seconds(10) && $0.at - began < .seconds(11) } == true)
    }

    @Test func `a seed that is a live member is not contacted`() throws {
        for (isKnown, isDown, isQueried) in [
            (false, false, false), (true, false, false), (false, true, true), (true, true, true),
        ] {
            var bench = try Bench(peers: [2, 3])
            if isDown { try down(&bench, 2) }
            bench.node.joining.replaceSeeds([Bench.address(2)], at: bench.now)
            if isKnown {
                _ = bench.node.joining.answered(Bench.address(2), by: Self.two, at: bench.now + .seconds(-5))
            }
            bench.node.local.outbox.effects.removeAll()
            bench.node.contactSeeds(at: bench.now, isResolved: true)
            #expect(exchanges(bench.node.local.outbox.effects).isEmpty != isQueried, "\(isKnown) \(isDown)")
        }
    }

    @Test func `a failed lookup keeps the previous seed addresses and ends the lookup`() throws {
        var bench = try Bench(seeds: [Bench.address(9)])
        _ = bench.handle(.join(seeds: [Bench.address(9)]))
        _ = bench.node.joining.wantsLookUp(at: bench.now, hasDue: true, random: &bench.node.local.random)
        _ = bench.handle(.seedsResolved([]))
        #expect(bench.node.joining.seeds.map(\.address) == [Bench.address(9)])
        let wants = bench.node.joining.wantsLookUp(at: bench.now, hasDue: true, random: &bench.node.local.random)
        #expect(wants)
    }

    @Test func `remembered members are contacted while this node is alone`() throws {
        let snapshot = MemberSnapshot(id: Self.two, name: "n2", address: Bench.address(2))
        for (peers, isQueried) in [([UInt64](), true), ([3], false)] {
            var bench = try Bench(seeds: [Bench.address(9)], remembered: [snapshot])
            for peer in peers {
                bench.node.local.enter(.running)
                _ = bench.receive([.alive(Bench.alive(peer))], from: peer)
            }
            let effects = bench.handle(.join(seeds: []))
            #expect(exchanges(effects).map(\.to) == (isQueried ? [Bench.address(2)] : []))
        }
    }

    // MARK: Rejoin

    @Test func `a snapshot has at most 256 peers, live before dead, and none that left`() throws {
        var bench = try Bench(peers: [2, 3, 4, 5])
        try down(&bench, 2)
        try down(&bench, 4, to: .left)
        bench.node.local.outbox.effects.removeAll()
        bench.node.local.persist(at: bench.now)
        #expect(
            bench.node.local.outbox.effects.contains { effect in
                guard case .persist(let members) = effect else { return false }
                return members.map(\.id.rawValue) == [3, 5, 2]
            })
        for peer in UInt64(100)..<400 { _ = bench.receive([.alive(Bench.alive(peer))], from: 3) }
        bench.node.local.outbox.effects.removeAll()
        bench.node.local.persist(at: bench.now)
        for case .persist(let members) in bench.node.local.outbox.effects { #expect(members.count == 256) }
        #expect(bench.node.local.snapshots.allowedAt == bench.now + .seconds(5))
    }

    // MARK: Pauses

    @Test func `a pause of over a quarter period discards probes and worsens local health`() throws {
        for (late, isVoid) in [(Int64(250), false), (251, true)] {
            var bench = try Bench(peers: [2, 3])
            _ = bench.receive([Bench.claim(.suspect, 2, by: 3)], from: 3)
            bench.setSuspicion(
                Suspicion(
                    incarnation: 0, bootID: 10, accuser: Bench.id, evidence: .noAnswer, isOwn: true, membersUp: 3,
                    damping: 1, at: bench.now), of: Self.three)
            bench.startProbe(of: Self.three, for: .challenge, at: bench.now)
            _ = bench.receive([.indirectProbe(number: 7, subject: Self.two)], from: 3)
            bench.setSuspicion(
                Suspicion(
                    incarnation: 0, bootID: 10, accuser: Bench.id, evidence: .noAnswer, isOwn: true, membersUp: 3,
                    damping: 1, at: bench.now), of: Self.three)
            let due = try #require(bench.wakeAt)
            let probes = bench.node.counters.probes
            bench.now = due + .milliseconds(late)
            _ = bench.handle(.exchangeRequested(token: 1, []))
            #expect(
                bench.node.detector.prober.probes.isEmpty == isVoid
                    && bench.node.detector.prober.relayed.active.isEmpty == isVoid)
            #expect((bench.node.local.table.suspicions[Self.three] == nil) == isVoid, "private ones are dropped")
            #expect(bench.node.local.table.suspicions[Self.two] != nil && bench.node.counters.probes == probes)
            #expect(bench.node.localHealthScore == (isVoid ? 1 : 0))
            #expect(bench.node.counters.stalls == (isVoid ? 1 : 0))
            #expect((bench.node.detector.nextSuspicionDeadline == bench.now) == isVoid)
        }
    }
}
