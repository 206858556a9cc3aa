internal import ClusterModel

/// Schedules join attempts.
///
/// Seeds are retried forever, members of the last run only while this node is alone.
struct JoinSchedule: Sendable {
    struct Contact: Sendable {
        let address: PeerAddress
        /// The node that last answered at this address.
        var peer: PeerID?
        var failures = 0
        var nextAt: MonotonicInstant
        var isJoining = false
        /// Answers so far from nodes that do not advertise this address, which suggests a load balancer.
        var indirectAnswers = 0

        /// Whether to redial although a member has answered, because another group of nodes may be behind the address.
        var needsRedial: Bool { (1...JoinSchedule.redialsMax).contains(indirectAnswers) }
    }

    static let backoffMin: Duration = .seconds(1)
    static let backoffMax: Duration = .seconds(60)
    /// The interval for rechecking a seed that is already a member.
    static let checkInterval: Duration = .seconds(5)
    /// The retry delay of a node that has just started and is alone; also the first delay of a redial.
    static let startupRetryDelay: Duration = .milliseconds(250)
    /// Redials of a load balancer, with doubling delays: about a minute in all.
    static let redialsMax = 8
    static let seedsMax = 64
    static let rememberedMax = 256
    /// The number of remembered members that are contacted at once.
    static let rememberedBatchSize = 3

    private(set) var seeds: [Contact] = []
    private var remembered: [PeerAddress]
    private var cursor = 0
    private var rounds = 0
    private(set) var rememberedNextAt: MonotonicInstant?
    /// The time of the next periodic DNS lookup of the seeds.
    private var nextLookUpAt: MonotonicInstant?
    /// The deadline of the running lookup; after it, the previous addresses are used.
    private var lookUpDeadline: MonotonicInstant?
    private var emptyLookUps = 0
    /// Whether the node is alone and within its seed timeout; it retries without backoff then.
    var isStarting = false

    static let lookUpTimeout: Duration = .seconds(5)

    init(remembered: [MemberSnapshot], own: PeerID) {
        self.remembered = remembered.filter { $0.id != own }.prefix(Self.rememberedMax).map(\.address)
    }

    /// Replaces the seed addresses; unchanged ones keep their state.
    mutating func replaceSeeds(_ addresses: [PeerAddress], at now: MonotonicInstant) {
        var kept: [Contact] = []
        for address in addresses.prefix(Self.seedsMax) where !kept.contains(where: { $0.address == address }) {
            kept.append(seeds.first { $0.address == address } ?? Contact(address: address, nextAt: now))
        }
        seeds = kept
        if rememberedNextAt == nil, !remembered.isEmpty { rememberedNextAt = now }
        if nextLookUpAt == nil { nextLookUpAt = now + (seeds.isEmpty ? Self.backoffMin : Self.backoffMax) }
    }

    /// Decides whether to resolve the seeds now, and if so records the lookup as started.
    mutating func wantsLookUp(at now: MonotonicInstant, hasDue: Bool, random: inout SplitMix64) -> Bool {
        guard lookUpDeadline == nil, hasDue || nextLookUpAt.map({ $0 <= now }) == true else { return false }
        lookUpDeadline = now + Self.lookUpTimeout
        let failures = isStarting ? 0 : seeds.isEmpty ? emptyLookUps + 1 : 6
        nextLookUpAt = now + Self.backoff(failures: failures, random: &random)
        if seeds.isEmpty, !isStarting { emptyLookUps += 1 }
        return true
    }

    mutating func lookedUp(at now: MonotonicInstant) {
        lookUpDeadline = nil
        if !seeds.isEmpty { emptyLookUps = 0 }
    }

    /// Ends a lookup that has passed its deadline, and returns whether there was one.
    mutating func lookUpTimedOut(at now: MonotonicInstant) -> Bool {
        guard let deadline = lookUpDeadline, deadline <= now else { return false }
        lookUpDeadline = nil
        return true
    }

    var nextAt: MonotonicInstant? {
        let tries = lookUpDeadline ?? seeds.filter { !$0.isJoining }.map(\.nextAt).min()
        return [tries, lookUpDeadline == nil ? nextLookUpAt : nil, rememberedNextAt].compactMap(\.self).min()
    }

    /// The seeds that are due for a join attempt.
    func dueSeeds(at now: MonotonicInstant) -> [Contact] { seeds.filter { !$0.isJoining && $0.nextAt <= now } }

    mutating func postpone(_ address: PeerAddress, at now: MonotonicInstant) {
        if let index = index(of: address) { seeds[index].nextAt = now + Self.checkInterval }
    }

    mutating func joinStarted(_ address: PeerAddress) {
        guard let index = index(of: address) else { return }
        precondition(!seeds[index].isJoining, "the seed \(address) is asked twice at once")
        seeds[index].isJoining = true
    }

    /// Records an answer, and returns whether it is the first one or follows failures.
    ///
    /// `isIndirect` means that the peer does not advertise the address.
    mutating func answered(
        _ address: PeerAddress, by peer: PeerID, isIndirect: Bool = false, at now: MonotonicInstant
    ) -> Bool {
        guard let index = index(of: address) else { return false }
        let before = seeds[index]
        seeds[index] = Contact(address: address, peer: peer, nextAt: now + Self.checkInterval)
        if isIndirect { seeds[index].indirectAnswers = before.indirectAnswers + 1 }
        if seeds[index].needsRedial {
            seeds[index].nextAt = now + Self.startupRetryDelay * (1 << before.indirectAnswers)
        }
        return !before.needsRedial && (before.peer != peer || before.failures > 0)
    }

    /// Returns whether this is the first failure in a row.
    mutating func failed(_ address: PeerAddress, at now: MonotonicInstant, random: inout SplitMix64) -> Bool {
        guard let index = index(of: address) else { return false }
        let failures = seeds[index].failures
        let delay = isStarting ? Self.startupRetryDelay : Self.backoff(failures: failures, random: &random)
        seeds[index].failures = isStarting ? 1 : failures + 1
        seeds[index].isJoining = false
        seeds[index].nextAt = now + delay
        return failures == 0
    }

    /// Returns the remembered addresses to contact now; none once this node knows another member.
    mutating func dueRemembered(at now: MonotonicInstant, isAlone: Bool, random: inout SplitMix64) -> [PeerAddress] {
        guard let due = rememberedNextAt, due <= now, !remembered.isEmpty else { return [] }
        guard isAlone else {
            rounds = 0
            rememberedNextAt = now + Self.checkInterval
            return []
        }
        let batch = (0..<min(Self.rememberedBatchSize, remembered.count)).map {
            remembered[(cursor + $0) % remembered.count]
        }
        cursor = (cursor + batch.count) % remembered.count
        // Each full pass without an answer lengthens the backoff.
        let laps = rounds * Self.rememberedBatchSize / remembered.count
        rounds += 1
        rememberedNextAt = now + Self.backoff(failures: laps, random: &random)
        return batch
    }

    /// Returns 1 s, 2 s, 4 s … 60 s with ± 10 % jitter, so that not all nodes hit a restarted seed at once.
    private static func backoff(failures: Int, random: inout SplitMix64) -> Duration {
        let base = min(backoffMax, backoffMin * (1 << min(failures, 6)))
        let jitter = Double(random.next() >> 11) / Double(1 << 53)
        return base * (0.9 + 0.2 * jitter)
    }

    private func index(of address: PeerAddress) -> Int? { seeds.firstIndex { $0.address == address } }
}
