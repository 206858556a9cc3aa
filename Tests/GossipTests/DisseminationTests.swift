import ClusterModel
import Testing

@testable import Gossip

/// The selection of broadcasts for outgoing datagrams, and the rate limit.
struct DisseminationTests {
    private static let budget = 1_000

    private static func id(_ number: UInt64) -> PeerID { PeerID(rawValue: number) }

    /// The records of one datagram, by their first byte.
    private func marks(
        _ dissemination: inout Dissemination, pushesOnly: Bool = true, at now: MonotonicInstant
    ) -> [UInt8] {
        dissemination.take(datagrams: 1, budget: Self.budget, members: 9, pushesOnly: pushesOnly, at: now)
            .flatMap { $0 }.map { $0[0] }
    }

    private func put(_ dissemination: inout Dissemination, _ mark: UInt8, bytes: Int, isExempt: Bool = false) {
        _ = dissemination.enqueue(
            [UInt8](repeating: mark, count: bytes), as: .status(Self.id(UInt64(mark))), isExempt: isExempt)
    }

    @Test(arguments: [true, false])
    func `a refutation does not wait behind throttled broadcasts`(pushesOnly: Bool) {
        var dissemination = Dissemination(bytesPerSecond: 100, at: .zero)
        put(&dissemination, 1, bytes: 150)
        #expect(marks(&dissemination, pushesOnly: pushesOnly, at: .zero) == [1])
        // 50 bytes are left.
        put(&dissemination, 2, bytes: 100)
        put(&dissemination, 3, bytes: 20, isExempt: true)
        put(&dissemination, 4, bytes: 100)
        put(&dissemination, 5, bytes: 20, isExempt: true)
        #expect(marks(&dissemination, pushesOnly: pushesOnly, at: .zero) == [3, 5])
        #expect(dissemination.heldBack > 0)
        // The throttled record is next once there are tokens again.
        let later = MonotonicInstant.zero + .seconds(2)
        #expect(marks(&dissemination, pushesOnly: pushesOnly, at: later) == [2, 4, 3, 5])
    }

    @Test func `only a refutation overtakes a throttled broadcast`() {
        var dissemination = Dissemination(bytesPerSecond: 100, at: .zero)
        put(&dissemination, 1, bytes: 150)
        #expect(marks(&dissemination, at: .zero) == [1])
        put(&dissemination, 2, bytes: 100)
        put(&dissemination, 3, bytes: 20, isExempt: true)
        put(&dissemination, 4, bytes: 20)
        #expect(marks(&dissemination, at: .zero) == [3])
        #expect(marks(&dissemination, at: .zero + .milliseconds(500)) == [2, 3])
    }

    @Test func `a sent or replaced refutation no longer affects throttling`() {
        var dissemination = Dissemination(bytesPerSecond: 100, at: .zero)
        let limit = Dissemination.retransmitLimit(members: 9)
        for _ in 0..<3 {
            put(&dissemination, 1, bytes: 20, isExempt: true)
            put(&dissemination, 1, bytes: 20, isExempt: true)
            for _ in 0..<limit { #expect(marks(&dissemination, pushesOnly: false, at: .zero) == [1]) }
            #expect(marks(&dissemination, pushesOnly: false, at: .zero) == [])
        }
        #expect(dissemination.counts == [0, 0, 0] && !dissemination.wantsPush && dissemination.heldBack == 0)
    }

    @Test func `pushing a new record does not skip records with more transmissions`() {
        var queue = BroadcastQueue()
        var tokens = GossipBudget(perSecond: 64_000, at: .zero)
        func round() -> [[UInt8]] {
            queue.beginRound()
            var sent: [[UInt8]] = []
            while let bytes = queue.next(remainingBytes: 99, credit: 99, pushesOnly: true, limit: 9, tokens: &tokens) {
                sent.append(bytes)
            }
            return sent
        }
        queue.put([1], as: .status(Self.id(1)), pushes: 4, isExempt: false)
        for _ in 0..<2 { #expect(round() == [[1]]) }
        queue.put([2], as: .status(Self.id(2)), pushes: 4, isExempt: false)
        for _ in 0..<2 { #expect(round() == [[2], [1]]) }
        #expect(round() == [[2]])
    }

    // MARK: Retransmissions

    @Test(arguments: [(true, 8), (false, 4)])
    func `urgent records are pushed to two members in four rounds, others in two`(isUrgent: Bool, copies: Int) {
        var dissemination = Dissemination(bytesPerSecond: 64_000, at: .zero)
        _ = dissemination.enqueue([1], as: .user(Self.id(1), 1), isHurried: isUrgent)
        var pushed = 0
        while dissemination.wantsPush, pushed < 99 { pushed += marks(&dissemination, at: .zero).count }
        #expect(pushed == copies)
        #expect(dissemination.counts[2] == (isUrgent ? 1 : 0))
    }

    @Test(arguments: [(128, 15, 40), (129, 250, 250)])
    func `a large cluster batches urgent user records, but no membership updates`(
        members: Int, delay: Int, interval: Int
    ) {
        var outbox = Outbox(datagramBytesMax: 1_000, bytesPerSecond: 64_000, at: .zero)
        let addresses = [PeerAddress(host: "10.0.0.1", port: 1)]
        let record = UserRecord(origin: Self.id(1), bootID: 1, sequence: 1, bytes: [7], isUrgent: true)
        outbox.gossip(record, membersUp: members, at: .zero)
        #expect(outbox.nextPushAt == MonotonicInstant.zero + .milliseconds(delay))
        outbox.push(to: addresses, membersUp: members, at: .zero)
        #expect(outbox.nextPushAt == MonotonicInstant.zero + .milliseconds(interval))
        _ = outbox.dissemination.enqueue([1], as: .status(Self.id(2)))
        outbox.push(to: addresses, membersUp: members, at: .zero)
        #expect(outbox.nextPushAt == MonotonicInstant.zero + Dissemination.pushInterval)
    }

    /// The number of live members, and the expected transmissions per item.
    @Test(arguments: [(1, 11), (2, 12), (9, 13), (64, 14), (4_096, 17)])
    func `a record is sent exactly up to the retransmit limit`(members: Int, copies: Int) {
        #expect(Dissemination.retransmitLimit(members: members) == copies)
        var dissemination = Dissemination(bytesPerSecond: 64_000, at: .zero)
        put(&dissemination, 1, bytes: 20)
        var sent = 0
        for _ in 0..<99 {
            sent += dissemination.take(datagrams: 1, budget: 100, members: members, pushesOnly: false, at: nil).count
        }
        #expect(sent == copies && dissemination.counts == [0, 0, 0] && !dissemination.wantsPush)
        _ = dissemination.enqueue([2], as: .user(Self.id(1), 1), isHurried: false)
        sent = 0
        for _ in 0..<99 {
            sent += dissemination.take(datagrams: 1, budget: 100, members: members, pushesOnly: false, at: nil).count
        }
        #expect(sent == 4)
    }

    @Test func `a piggybacked copy does not count as a push, and unpushed records are only piggybacked`() {
        var dissemination = Dissemination(bytesPerSecond: 64_000, at: .zero)
        put(&dissemination, 1, bytes: 20)
        _ = dissemination.enqueue([2], as: .load(Self.id(2)), pushing: false)
        #expect(marks(&dissemination, pushesOnly: false, at: .zero).sorted() == [1, 2])
        var pushed: [UInt8] = []
        while dissemination.wantsPush, pushed.count < 99 { pushed += marks(&dissemination, at: .zero) }
        #expect(pushed == [UInt8](repeating: 1, count: 8))
        #expect(marks(&dissemination, at: .zero) == [])
    }

    @Test func `a record is sent once per round`() {
        var dissemination = Dissemination(bytesPerSecond: 64_000, at: .zero)
        for mark in UInt8(1)...3 { put(&dissemination, mark, bytes: 40) }
        let datagrams = dissemination.take(datagrams: 8, budget: 100, members: 9, pushesOnly: true, at: .zero)
        #expect(datagrams.map { $0.map { $0[0] } } == [[1, 2], [3]])
    }

    @Test func `a member's new status replaces its previous status and suspicion`() {
        var dissemination = Dissemination(bytesPerSecond: 64_000, at: .zero)
        _ = dissemination.enqueue([1], as: .suspect(Self.id(2)))
        _ = dissemination.enqueue([2], as: .suspect(Self.id(3)))
        _ = dissemination.enqueue([3], as: .status(Self.id(2)))
        _ = dissemination.enqueue([4], as: .status(Self.id(2)))
        #expect(marks(&dissemination, at: .zero) == [2, 4])
    }

    // MARK: Packing

    @Test(arguments: [(500, 500, 2), (500, 501, 1), (1_000, 1, 1), (999, 1, 2), (1_001, 1, 1)])
    func `a datagram is filled to its last byte and no further`(first: Int, second: Int, count: Int) {
        var dissemination = Dissemination(bytesPerSecond: 64_000, at: .zero)
        put(&dissemination, 1, bytes: first)
        put(&dissemination, 2, bytes: second)
        let records = dissemination.take(datagrams: 1, budget: Self.budget, members: 9, pushesOnly: true, at: nil)[0]
        #expect(records.count == count && records.reduce(0) { $0 + $1.count } <= Self.budget)
        for (number, bytes) in [(3, 300), (4, 301), (5, 400)] { put(&dissemination, UInt8(number), bytes: bytes) }
        let next = dissemination.take(datagrams: 9, budget: Self.budget, members: 9, pushesOnly: true, at: nil)
        #expect(next.allSatisfy { $0.reduce(0) { $0 + $1.count } <= Self.budget })
    }

    // MARK: Classes

    /// Queues enough 50-byte records of each class that no datagram empties a class.
    private func saturate(_ dissemination: inout Dissemination, _ classes: [Int], from first: UInt64 = 100) {
        for number in first..<first + 400 {
            for index in classes {
                let record = [UInt8](repeating: UInt8(index), count: 50)
                switch index {
                case 0: _ = dissemination.enqueue(record, as: .status(Self.id(number)))
                case 1: _ = dissemination.enqueue(record, as: .load(Self.id(number)))
                default: _ = dissemination.enqueue(record, as: .user(Self.id(number), 1))
                }
            }
        }
    }

    /// Bytes of each class in the next datagram.
    private func shares(_ dissemination: inout Dissemination, at now: MonotonicInstant? = nil) -> [Int] {
        let records = dissemination.take(datagrams: 1, budget: Self.budget, members: 9, pushesOnly: true, at: now)
            .flatMap { $0 }
        return (0..<3).map { index in records.filter { $0[0] == UInt8(index) }.reduce(0) { $0 + $1.count } }
    }

    @Test func `the classes share a datagram 4 to 2 to 2, and a single class gets all of it`() {
        var dissemination = Dissemination(bytesPerSecond: 640_000, at: .zero)
        saturate(&dissemination, [0, 1, 2])
        for _ in 0..<6 { #expect(shares(&dissemination) == [500, 250, 250]) }
        #expect(dissemination.sentBytes == [3_000, 1_500, 1_500])
        for index in 0..<3 {
            var alone = Dissemination(bytesPerSecond: 640_000, at: .zero)
            saturate(&alone, [index])
            #expect(shares(&alone)[index] == 1_000)
        }
    }

    @Test func `an empty class accumulates no credit`() {
        var dissemination = Dissemination(bytesPerSecond: 640_000, at: .zero)
        saturate(&dissemination, [0])
        for _ in 0..<9 { #expect(shares(&dissemination) == [1_000, 0, 0]) }
        saturate(&dissemination, [2], from: 1_000)
        for _ in 0..<3 { #expect(shares(&dissemination)[2] <= 500) }
    }

    @Test func `a class accumulates credit for a record that exceeds its share`() {
        var dissemination = Dissemination(bytesPerSecond: 640_000, at: .zero)
        saturate(&dissemination, [0, 1])
        _ = dissemination.enqueue([UInt8](repeating: 2, count: 600), as: .user(Self.id(1), 1))
        let sent = (0..<6).map { _ in shares(&dissemination) }
        #expect(sent.contains { $0[2] == 600 })
        #expect(sent.prefix(2).allSatisfy { $0[2] == 0 })
    }

    @Test func `a throttled class accumulates credit for at most two datagrams`() {
        var dissemination = Dissemination(bytesPerSecond: 20_000, at: .zero)
        saturate(&dissemination, [1])
        while shares(&dissemination) != [0, 0, 0] {}
        // With no tokens left, load records are throttled and refutations are not.
        for mark in UInt64(1)...400 {
            _ = dissemination.enqueue([UInt8](repeating: 0, count: 50), as: .status(Self.id(mark)), isExempt: true)
        }
        for _ in 0..<20 { #expect(shares(&dissemination)[1] == 0) }
        let sent = (0..<8).map { _ in shares(&dissemination, at: .zero + .seconds(2)) }
        #expect(sent.reduce(0) { $0 + $1[1] } <= 2 * Self.budget + 8 * Self.budget / 4)
        #expect(sent.allSatisfy { $0.reduce(0, +) == Self.budget })
    }

    // MARK: Bounds

    @Test func `an empty token bucket passes only suspicions and refutations`() {
        var dissemination = Dissemination(bytesPerSecond: 100, at: .zero)
        put(&dissemination, 1, bytes: 200)
        #expect(marks(&dissemination, at: .zero) == [1])
        put(&dissemination, 2, bytes: 10)
        _ = dissemination.enqueue([3], as: .load(Self.id(3)))
        _ = dissemination.enqueue([4], as: .user(Self.id(4), 1))
        #expect(marks(&dissemination, at: .zero) == [])
        _ = dissemination.enqueue([5], as: .suspect(Self.id(5)))
        put(&dissemination, 6, bytes: 10, isExempt: true)
        #expect(marks(&dissemination, at: .zero) == [5, 6])
        #expect(marks(&dissemination, at: .zero + .seconds(1)).sorted() == [1, 2, 3, 4, 5, 6].filter { $0 != 1 })
    }

    @Test func `the oldest user records are dropped above 512`() {
        var dissemination = Dissemination(bytesPerSecond: 640_000, at: .zero)
        var dropped = 0
        for number in UInt32(1)...515 {
            let record = [UInt8(number >> 8), UInt8(truncatingIfNeeded: number)]
            dropped += dissemination.enqueue(record, as: .user(Self.id(1), number))
        }
        #expect(dropped == 3 && dissemination.counts == [0, 0, 512])
        let sent = dissemination.take(datagrams: 9, budget: Self.budget, members: 9, pushesOnly: true, at: nil).flatMap
        { $0 }
        #expect(sent.count == 512 && sent.first == [0, 4] && sent.last == [2, 3])
    }

    @Test func `a repeatedly replaced broadcast takes no extra memory and is still sent`() {
        var queue = BroadcastQueue()
        for number in 0..<10_000 {
            queue.put([UInt8(truncatingIfNeeded: number)], as: .load(Self.id(7)), pushes: 1, isExempt: false)
            queue.beginRound()
            #expect(queue.placed <= 66)
        }
        var tokens = GossipBudget(perSecond: 100, at: .zero)
        let sent = queue.next(remainingBytes: 9, credit: 9, pushesOnly: true, limit: 9, tokens: &tokens)
        #expect(sent == [UInt8(truncatingIfNeeded: 9_999)] && queue.pushes == 0 && queue.count == 1)
    }
}
