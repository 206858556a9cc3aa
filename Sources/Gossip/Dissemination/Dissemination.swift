internal import ClusterModel

/// Selects the broadcasts for outgoing datagrams and limits their retransmissions.
///
/// The classes share the bytes by deficit round robin (membership 4 : load 2 : user 2), so none starves. Within a
/// class, the least transmitted item goes first. One token bucket per node limits all broadcasts and datagram repairs,
/// except refutations and accusations.
struct Dissemination: Sendable {
    /// Identifies a broadcast; a newer one with the same key replaces the older.
    enum Key: Hashable, Sendable {
        /// The latest alive, dead or left record of a member.
        case status(PeerID)
        case suspect(PeerID)
        case load(PeerID)
        case user(PeerID, UInt32)
    }

    /// Pushing to 2 members in each of 4 rounds misses one member in 3,000 (e^−8) and takes 0.25 s.
    static let pushFanOut = 2
    static let pushRounds = 4
    /// Four copies miss one member in 50; the layer above detects that and fetches the record.
    static let batchedPushRounds = 2
    static let pushDelay: Duration = .milliseconds(15)
    static let pushInterval: Duration = .milliseconds(40)
    /// The time for which records that are not urgent are batched.
    static let batchDelay: Duration = .milliseconds(250)
    /// The largest cluster in which user records may be pushed sooner than after `batchDelay`.
    ///
    /// In a larger one they arrive so often that each would otherwise cause its own datagrams at every member.
    static let unbatchedMembersMax = 128
    /// The maximum number of datagrams to one member per round; a burst of 8 fits any socket's receive buffer.
    static let pushDatagramsMax = 8
    /// The maximum number of queued user records.
    ///
    /// The oldest are dropped, and the layer above repairs the loss.
    static let userItemsMax = 512

    private var queues = [BroadcastQueue(), BroadcastQueue(), BroadcastQueue()]
    private var deficits = [0, 0, 0]
    private static let weights = [4, 2, 2]
    private static let weightsSum = 8
    private var turn = 0
    private(set) var tokens: GossipBudget
    /// Bytes sent by class, for the counters.
    private(set) var sentBytes = [UInt64](repeating: 0, count: 3)
    private(set) var heldBack: UInt64 = 0

    init(bytesPerSecond: Int, at now: MonotonicInstant) {
        tokens = GossipBudget(perSecond: bytesPerSecond, at: now)
    }

    /// Takes tokens for a datagram of this size, and returns whether it may be sent now.
    mutating func admits(_ bytes: Int, at now: MonotonicInstant) -> Bool {
        tokens.refill(at: now)
        if tokens.take(bytes) { return true }
        heldBack += 1
        return false
    }

    /// Records by class: membership, load, user.
    var counts: [Int] { queues.map(\.count) }

    var wantsPush: Bool { queues.contains { $0.pushes > 0 } }

    /// Returns the time between two rounds of pushes with `members` up.
    func roundInterval(members: Int) -> Duration {
        let hasOnlyUserRecords = queues[0].pushes + queues[1].pushes == 0
        return hasOnlyUserRecords && members > Self.unbatchedMembersMax ? Self.batchDelay : Self.pushInterval
    }

    /// Queues a framed record and returns the number of user records that were dropped for it.
    mutating func enqueue(
        _ bytes: [UInt8], as key: Key, pushing: Bool = true, isExempt: Bool = false, isHurried: Bool = true
    ) -> Int {
        let pushes = pushing ? Self.pushFanOut * (isHurried ? Self.pushRounds : Self.batchedPushRounds) : 0
        switch key {
        case .status(let subject):
            queues[0].remove(.suspect(subject))
            queues[0].put(bytes, as: key, pushes: pushes, isExempt: isExempt)
        case .suspect: queues[0].put(bytes, as: key, pushes: pushes, isExempt: true)
        case .load: queues[1].put(bytes, as: key, pushes: pushes, isExempt: false)
        case .user:
            queues[2].put(bytes, as: key, pushes: pushes, isExempt: false, limit: isHurried ? .max : pushes)
            return queues[2].trim(to: Self.userItemsMax)
        }
        return 0
    }

    /// The number of transmissions per item with `members` up: the pushes, then 3 + ½ log2 n piggybacks.
    static func retransmitLimit(members: Int) -> Int {
        pushFanOut * pushRounds + 3 + (Int.bitWidth - members.leadingZeroBitCount) / 2
    }

    /// Returns framed records for one or more datagrams of `budget` bytes each, without duplicates.
    mutating func take(
        datagrams: Int, budget: Int, members: Int, pushesOnly: Bool, at now: MonotonicInstant?
    ) -> [[[UInt8]]] {
        guard pushesOnly ? wantsPush : queues.contains(where: { !$0.isEmpty }) else { return [] }
        if let now { tokens.refill(at: now) }
        let limit = Self.retransmitLimit(members: members)
        for index in queues.indices { queues[index].beginRound() }
        var result: [[[UInt8]]] = []
        for _ in 0..<datagrams {
            let records = fill(budget, pushesOnly: pushesOnly, limit: limit)
            guard !records.isEmpty else { break }
            result.append(records)
        }
        return result
    }

    /// Fills one datagram: first each class up to its credit, then whatever else fits.
    private mutating func fill(_ budget: Int, pushesOnly: Bool, limit: Int) -> [[UInt8]] {
        var remainingBytes = budget
        var records: [[UInt8]] = []
        turn = (turn + 1) % queues.count
        let order = queues.indices.map { (turn + $0) % queues.count }
        for index in order {
            // An empty class accumulates no credit; a class with a long record accumulates credit for it.
            let share = budget * Self.weights[index] / Self.weightsSum
            deficits[index] = queues[index].isEmpty ? 0 : min(2 * budget, deficits[index] + share)
            queues[index].rewind()
        }
        for isLeftover in [false, true] {
            for index in order {
                if isLeftover { queues[index].rewind() }
                while let bytes = queues[index].next(
                    remainingBytes: remainingBytes, credit: isLeftover ? remainingBytes : deficits[index],
                    pushesOnly: pushesOnly, limit: limit,
                    tokens: &tokens)
                {
                    records.append(bytes)
                    remainingBytes -= bytes.count
                    deficits[index] = max(0, deficits[index] - bytes.count)
                    sentBytes[index] += UInt64(bytes.count)
                }
                if queues[index].wasThrottled { heldBack += 1 }
            }
        }
        return records
    }
}

/// The token bucket that rate-limits broadcasts and repairs.
///
/// It holds two seconds' worth of bytes and is never overdrawn.
struct GossipBudget: Hashable, Sendable {
    private let perSecond: Int
    private var available: Int
    private var refilledAt: MonotonicInstant

    init(perSecond: Int, at now: MonotonicInstant) {
        self.perSecond = perSecond
        available = perSecond * 2
        refilledAt = now
    }

    mutating func refill(at now: MonotonicInstant) {
        let elapsed = min(max(0, (now - refilledAt).nanoseconds), 2_000_000_000)
        let more = Int(Double(elapsed) / 1e9 * Double(perSecond))
        guard more > 0 else { return }
        available = min(perSecond * 2, available + more)
        refilledAt = now
    }

    /// Takes tokens for `bytes`; returns false if there are too few.
    mutating func take(_ bytes: Int) -> Bool {
        guard available >= bytes else { return false }
        available -= bytes
        return true
    }
}
