import ClusterModel
import Testing

@testable import ClusterKeys

private typealias Rotation = KeyRotation<NumberedKey>

/// Steps through one node's ring exchanges and key commands.
struct KeyExchangeTests {
    private static func address(_ peer: UInt64) -> PeerAddress { PeerAddress(host: "h", port: UInt16(peer)) }

    private static func moment(_ milliseconds: Int64) -> Rotation.Moment {
        .init(now: .zero + .milliseconds(milliseconds), unixSeconds: UInt64(milliseconds) / 1_000)
    }

    private func node(_ ring: Ring = .of(), graceSeconds: UInt64 = 100) -> Rotation {
        Rotation(ring: ring, settings: .init(graceSeconds: graceSeconds))
    }

    /// Peers that show a key set, by default none that this node has.
    private func peers(_ ids: ClosedRange<UInt64>, isUp: Bool = true, keySet: UInt16? = nil) -> [Rotation.Peer] {
        ids.map {
            .init(
                id: PeerID(rawValue: $0), address: Self.address($0), name: "n\($0)", isUp: isUp,
                keySet: keySet ?? ~node().keySet)
        }
    }

    private func requested(_ effects: [Rotation.Effect]) -> [UInt64] {
        effects.compactMap { if case .exchange(_, let peer, _, _) = $0 { peer.rawValue } else { nil } }
    }

    private func numbers(_ effects: [Rotation.Effect]) -> [UInt64] {
        effects.compactMap { if case .exchange(let number, _, _, _) = $0 { number } else { nil } }
    }

    private func finished(_ effects: [Rotation.Effect]) -> [KeyCommandError?] {
        effects.compactMap { if case .finish(_, let error) = $0 { .some(error) } else { nil } }
    }

    private func adopts(_ effects: [Rotation.Effect]) -> Int {
        effects.count { if case .adopt = $0 { true } else { false } }
    }

    private func wake(_ effects: [Rotation.Effect]) -> Duration? {
        effects.compactMap { if case .wake(let at) = $0 { at - .zero } else { nil } }.last
    }

    private func fail(_ node: inout Rotation, _ effects: [Rotation.Effect], at milliseconds: Int64) {
        for number in numbers(effects) {
            _ = node.handle(.exchangeFailed(number: number, wasReached: false), at: Self.moment(milliseconds))
        }
    }

    // MARK: Sweeps

    @Test func `a sweep leaves out the members whose key set is not known yet`() {
        var node = node()
        let effects = node.handle(.timer(peers(1...5, keySet: 0) + peers(6...6)), at: Self.moment(1_000))
        #expect(requested(effects) == [6])
    }

    @Test func `a sweep sends the ring to eight live members with another key set, every two seconds`() {
        var node = node()
        let same = peers(20...22, keySet: node.keySet)
        let others = peers(1...10) + same + peers(30...31, isUp: false)
        let first = node.handle(.timer(others), at: Self.moment(1_000))
        #expect(requested(first) == Array(1...8) && wake(first) == .seconds(3))
        fail(&node, first, at: 1_001)
        #expect(node.exchangesFailed == 8 && node.exchangesDone == 0)
        #expect(requested(node.handle(.timer(others), at: Self.moment(2_999))).isEmpty)
        let second = node.handle(.timer(others), at: Self.moment(3_000))
        #expect(requested(second) == Array(1...8))
        // A peer with an exchange in progress is skipped.
        #expect(requested(node.handle(.timer(others), at: Self.moment(5_000))).isEmpty)
    }

    @Test func `a sweep dials four dead members in turn while the ring has two keys`() {
        var node = node(.of(2))
        let down = peers(1...6, isUp: false)
        var turns: [[UInt64]] = []
        for second in Int64(1)...4 {
            let effects = node.handle(.timer(down), at: Self.moment(second * 2_000))
            turns.append(requested(effects))
            fail(&node, effects, at: second * 2_000)
        }
        #expect(turns == [[1, 2, 3, 4], [5, 6, 1, 2], [3, 4, 5, 6], [1, 2, 3, 4]])
        node = self.node()
        #expect(requested(node.handle(.timer(down), at: Self.moment(2_000))).isEmpty)
    }

    // MARK: Exchanges

    @Test func `a refused handshake is retried with each key, and a failed connection is not retried`() {
        for (event, isUp) in [(false, true), (true, true), (false, false)] {
            var node = node(.of(2))
            var effects =
                event
                ? node.handle(.keyMismatch(PeerID(rawValue: 7), Self.address(7)), at: Self.moment(1_000))
                : node.handle(.timer(peers(7...7, isUp: isUp)), at: Self.moment(1_000))
            var tries = 0
            while let number = numbers(effects).first, tries < 9 {
                tries += 1
                effects = node.handle(.exchangeFailed(number: number, wasReached: true), at: Self.moment(1_001))
            }
            #expect(tries == 3, "other key \(event), up \(isUp)")
        }
        var node = node(.of(2))
        let effects = node.handle(.timer(peers(7...7)), at: Self.moment(1_000))
        let number = numbers(effects)[0]
        #expect(
            requested(node.handle(.exchangeFailed(number: number, wasReached: false), at: Self.moment(1_001))).isEmpty)
        #expect(
            requested(node.handle(.exchangeFailed(number: number, wasReached: true), at: Self.moment(1_002))).isEmpty)
        #expect(node.exchangesFailed == 1)
    }

    @Test func `a key mismatch starts at most one exchange in two seconds`() {
        var node = node()
        func query(_ milliseconds: Int64) -> [UInt64] {
            let effects = node.handle(.keyMismatch(PeerID(rawValue: 7), Self.address(7)), at: Self.moment(milliseconds))
            fail(&node, effects, at: milliseconds)
            return requested(effects)
        }
        #expect(query(1_000) == [7] && query(2_999).isEmpty && query(3_000) == [7])
        // One exchange with a peer at a time.
        _ = node.handle(.keyMismatch(PeerID(rawValue: 7), Self.address(7)), at: Self.moment(9_000))
        #expect(
            requested(node.handle(.keyMismatch(PeerID(rawValue: 7), Self.address(7)), at: Self.moment(19_000))).isEmpty)
    }

    @Test func `the record of recently contacted peers is bounded`() {
        var node = node()
        for peer in UInt64(1)...20_000 {
            let effects = node.handle(.keyMismatch(PeerID(rawValue: peer), Self.address(1)), at: Self.moment(1_000))
            fail(&node, effects, at: 1_000)
        }
        #expect(node.lastRequestAt.count <= 16_384)
    }

    @Test func `a peer's ring is merged, and the peer counts as agreed if the rings match`() throws {
        var other = Ring.of()
        try other.install(.init(5))
        var node = node()
        var number = numbers(node.handle(.timer(peers(7...7)), at: Self.moment(1_000)))[0]
        var effects = node.handle(.exchangeAnswered(number: number, other), at: Self.moment(1_001))
        #expect(node.ring.serving == [1, 5] && adopts(effects) == 1 && node.exchangesDone == 1)
        #expect(effects.contains { if case .agreed(Self.address(7)) = $0 { true } else { false } })
        // An outdated ring changes nothing and does not count as agreement.
        number = numbers(node.handle(.timer(peers(7...7)), at: Self.moment(4_000)))[0]
        effects = node.handle(.exchangeAnswered(number: number, .of()), at: Self.moment(4_001))
        #expect(adopts(effects) == 0 && node.exchangesDone == 2)
        #expect(!effects.contains { if case .agreed = $0 { true } else { false } })
        // An answer without a request.
        #expect(adopts(node.handle(.exchangeAnswered(number: number, .of(9)), at: Self.moment(4_002))) == 0)
        // A peer's request is merged too.
        effects = node.handle(.exchangeRequested(token: 3, .of(6)), at: Self.moment(5_000))
        #expect(node.ring.serving.contains(6) && adopts(effects) == 1)
    }

    @Test func `a ring that would remove all keys is counted and answered with the unchanged ring`() {
        var node = node()
        let first = node.handle(
            .exchangeRequested(token: 1, .forged(1_000..<1_063, removesItself: true)), at: Self.moment(1_000))
        #expect(adopts(first) == 1 && node.ringsRefused == 0)
        let kept = node.ring
        let second = node.handle(.exchangeRequested(token: 2, .forged(2_000..<2_064)), at: Self.moment(2_000))
        #expect(adopts(second) == 0 && node.ringsRefused == 1 && node.ring == kept && kept.serving == [1])
        let answered = second.compactMap { if case .answer(2, let ring) = $0 { ring } else { nil } }
        #expect(answered == [kept])
        let number = numbers(node.handle(.timer(peers(7...7)), at: Self.moment(3_000)))[0]
        _ = node.handle(.exchangeAnswered(number: number, .forged(2_000..<2_064)), at: Self.moment(3_001))
        #expect(node.ringsRefused == 2 && node.ring == kept)
    }

    // MARK: Commands

    @Test func `a command is sent at once and polled every 100 ms until all live members have it`() throws {
        var node = node()
        _ = node.handle(.timer([]), at: Self.moment(1_000))
        let ordered = node.handle(.ordered(token: 4, .install(.init(2))), at: Self.moment(1_500))
        #expect(adopts(ordered) == 1 && wake(ordered) == .milliseconds(1_500))
        let waiting = peers(1...2) + peers(3...3, isUp: false)
        var effects = node.handle(.timer(waiting), at: Self.moment(1_500))
        #expect(requested(effects).sorted() == [1, 2, 3] && wake(effects) == .milliseconds(1_600))
        let toTwo = try #require(
            effects.compactMap { effect -> UInt64? in
                if case .exchange(let number, PeerID(rawValue: 2), _, _) = effect { number } else { nil }
            }.first)
        fail(&node, effects.filter { if case .exchange(toTwo, _, _, _) = $0 { false } else { true } }, at: 1_550)
        #expect(requested(node.handle(.timer(waiting), at: Self.moment(1_600))) == [1])
        // Member 2 confirms by exchange, member 1 by its load record.
        effects = node.handle(.exchangeAnswered(number: toTwo, node.ring), at: Self.moment(1_610))
        #expect(finished(effects).isEmpty)
        let shown = peers(1...1, keySet: node.keySet) + peers(2...2) + peers(3...3, isUp: false)
        #expect(finished(node.handle(.timer(shown), at: Self.moment(1_700))) == [nil])
    }

    @Test func `a confirmation of an earlier ring is discarded when the ring changes`() throws {
        for isLearnt in [true, false] {
            var node = node()
            _ = node.handle(.ordered(token: 4, .rotate(fresh: .init(2))), at: Self.moment(1_000))
            let effects = node.handle(.timer(peers(1...1)), at: Self.moment(1_000))
            let number = numbers(effects)[0]
            _ = node.handle(.exchangeAnswered(number: number, node.ring), at: Self.moment(1_001))
            if isLearnt { _ = node.handle(.exchangeRequested(token: 1, .of(9)), at: Self.moment(1_002)) }
            // If the ring is unchanged, the rotation advances one step and waits for member 1 again.
            let after = node.handle(.timer(peers(1...1)), at: Self.moment(1_100))
            #expect((node.ring.sealing == 2) == !isLearnt && finished(after).isEmpty)
            #expect(finished(node.handle(.timer(peers(1...1)), at: Self.moment(1_200))).isEmpty)
            #expect((node.ring.sealing == 2) == !isLearnt && node.ring.inGrace.isEmpty)
        }
    }

    @Test func `each step of a command has its own 30 s timeout`() {
        var node = node()
        _ = node.handle(.ordered(token: 4, .rotate(fresh: .init(2))), at: Self.moment(1_000))
        #expect(finished(node.handle(.timer(peers(1...1)), at: Self.moment(30_999))).isEmpty)
        let shown = peers(1...1, keySet: node.keySet)
        #expect(finished(node.handle(.timer(shown), at: Self.moment(31_000))).isEmpty && node.ring.sealing == 2)
        #expect(finished(node.handle(.timer(peers(1...1)), at: Self.moment(60_999))).isEmpty)
        let late = node.handle(.timer(peers(1...1)), at: Self.moment(61_000))
        #expect(finished(late) == [.notPropagated(.use, members: ["n1"])])
        #expect(finished(node.handle(.timer([]), at: Self.moment(61_100))).isEmpty && node.command == nil)
    }

    @Test func `a command that changes nothing persists nothing`() {
        var node = node(.of(2))
        let effects = node.handle(.ordered(token: 4, .install(.init(2))), at: Self.moment(1_000))
        #expect(adopts(effects) == 0 && finished(effects).isEmpty)
        #expect(finished(node.handle(.timer([]), at: Self.moment(1_100))) == [nil])
    }

    @Test func `a rotation replaces every installed key with the fresh one, also in a full ring`() {
        var node = node(Ring.of(2, 3, 4))
        _ = node.handle(.ordered(token: 4, .rotate(fresh: .init(7))), at: Self.moment(1_000))
        for turn in Int64(1)...3 { _ = node.handle(.timer([]), at: Self.moment(1_000 + turn * 100)) }
        #expect(node.ring.serving == [7])
    }

    @Test func `a retired key admits the members that the rotating node knew, at every node`() {
        let (member, stranger) = (PeerID(rawValue: 1), PeerID(rawValue: 2))
        let old = KeyFingerprint(rawValue: 1)
        var other = node()
        var node = node()
        _ = node.handle(.membersKnown([member]), at: Self.moment(1_000))
        _ = node.handle(.ordered(token: 4, .rotate(fresh: .init(7))), at: Self.moment(1_000))
        for turn in Int64(1)...3 { _ = node.handle(.timer([]), at: Self.moment(1_000 + turn * 100)) }
        // A node that was down may have met a stranger with the old key.
        _ = other.handle(.membersKnown([member, stranger]), at: Self.moment(1_000))
        _ = other.handle(.exchangeRequested(token: 1, node.ring), at: Self.moment(2_000))
        for var ring in [node.ring, other.ring] {
            #expect(ring.admits(member, with: old, at: 2))
            #expect(!ring.admits(stranger, with: old, at: 2))
            #expect(ring.admits(stranger, with: KeyFingerprint(rawValue: 7), at: 2))
            #expect(!ring.admits(member, with: old, at: 1 << 40))
            ring.expire(at: 1 << 40)
            #expect(ring.formerMembers.isEmpty)
        }
    }

    @Test func `the member history keeps current members when it is full`() {
        let ids = (0..<UInt64(MemberHistory.capacity)).map { PeerID(rawValue: $0) }
        let fresh = PeerID(rawValue: .max)
        var history = MemberHistory(ids)
        let changes = [history.record([ids[5]]), history.record([fresh] + ids.suffix(1))]
        #expect(changes == [false, true])
        #expect(history.ids == [fresh] + ids.suffix(1) + ids.dropLast(2))
    }

    @Test func `a retired key expires without a command`() throws {
        var ring = Ring.of(2)
        try ring.remove(KeyFingerprint(rawValue: 2), graceSeconds: 5, now: 1)
        var node = node(ring)
        #expect(adopts(node.handle(.timer([]), at: Self.moment(5_900))) == 0)
        #expect(adopts(node.handle(.timer([]), at: Self.moment(6_000))) == 1 && node.ring.entries.count == 1)
    }

    @Test func `a ring that cannot be persisted is rolled back`() {
        var node = node()
        _ = node.handle(.ordered(token: 4, .install(.init(2))), at: Self.moment(1_000))
        node.didPersist()
        #expect(finished(node.handle(.timer([]), at: Self.moment(1_100))) == [nil])
        _ = node.handle(.ordered(token: 5, .install(.init(3))), at: Self.moment(2_000))
        #expect(finished(node.handle(.notPersisted, at: Self.moment(2_000))) == [.notPersisted])
        #expect(node.ring.serving == [1, 2])
    }
}
