internal import ClusterModel

/// Addresses to join through: seeds for ever, remembered members while this node is alone.
struct JoinSchedule: Sendable {
    struct Contact: Sendable {
        let address: PeerAddress
        /// Who answered there last.
        var peer: PeerID?
        var failures = 0
        var nextAt: MonotonicInstant
        var isJoining = false
        /// Answers so far from nodes that do not advertise this address, which suggests a load balancer.
        var indirectAnswers = 0

        /// Whether it is asked again although a member has answered: another group of nodes may be behind it.
        var needsRedial: Bool { (1...JoinSchedule.redialsMax).contains(indirectAnswers) }
    }

    static let backoffMin: Duration = .seconds(1)
    static let backoffMax: Duration = .seconds(60)
    /// A seed that is a member is looked at again after this long.
    static let checkInterval: Duration = .seconds(5)
    /// Between two attempts of a node that has just started and is alone; also the first delay of a redial.
    static let startupRetryDelay: Duration = .milliseconds(250)
    /// Redials of a load balancer, with doubling delays: about a minute in all.
    static let redialsMax = 8
    static let seedsMax = 64
    static let rememberedMax = 256
    /// Remembered members that are asked at once.
    static let rememberedBatchSize = 3

    private(set) var seeds: [Contact] = []
    private var remembered: [PeerAddress]
    private var cursor = 0
    private var rounds = 0
    private(set) var rememberedNextAt: MonotonicInstant?
    /// When the seeds' names are looked up without any other cause.
    private var nextLookUpAt: MonotonicInstant?
    /// Looking up since; no answer by `lookUpLimit` is taken for the old answer.
    private var lookUpDeadline: MonotonicInstant?
    private var emptyLookUps = 0
    /// Whether the node is alone and within its seed timeout; it retries without backoff then.
    var isStarting = false

    static let lookUpTimeout: Duration = .seconds(5)

    init(remembered: [MemberSnapshot], own: PeerID) {
        self.remembered = remembered.filter { $0.id != own }.prefix(Self.rememberedMax).map(\.address)
    }

    /// Takes new seed addresses; those that stay keep their state.
    mutating func replaceSeeds(_ addresses: [PeerAddress], at now: MonotonicInstant) {
        var kept: [Contact] = []
        for address in addresses.prefix(Self.seedsMax) where !kept.contains(where: { $0.address == address }) {
            kept.append(seeds.first { $0.address == address } ?? Contact(address: address, nextAt: now))
        }
        seeds = kept
        if rememberedNextAt == nil, !remembered.isEmpty { rememberedNextAt = now }
        if nextLookUpAt == nil { nextLookUpAt = now + (seeds.isEmpty ? Self.backoffMin : Self.backoffMax) }
    }

    /// Whether the names are to be looked up now; a yes counts as begun.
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

    /// Whether the resolver was silent for too long: the addresses known are tried.
    mutating func lookUpTimedOut(at now: MonotonicInstant) -> Bool {
        guard let deadline = lookUpDeadline, deadline <= now else { return false }
        lookUpDeadline = nil
        return true
    }

    var nextAt: MonotonicInstant? {
        let tries = lookUpDeadline ?? seeds.filter { !$0.isJoining }.map(\.nextAt).min()
        return [tries, lookUpDeadline == nil ? nextLookUpAt : nil, rememberedNextAt].compactMap(\.self).min()
    }

    /// The seeds whose time has come; the caller says per seed whether it is asked.
    func dueSeeds(at now: MonotonicInstant) -> [Contact] { seeds.filter { !$0.isJoining && $0.nextAt <= now } }

    mutating func postpone(_ address: PeerAddress, at now: MonotonicInstant) {
        change(address) { $0.nextAt = now + Self.checkInterval }
    }

    mutating func asked(_ address: PeerAddress) {
        change(address) {
            precondition(!$0.isJoining, "the seed \(address) is asked twice at once")
            $0.isJoining = true
        }
    }

    /// Returns whether this is news: the first answer, or one after failures.
    ///
    /// `isIndirect` says that the peer does not advertise the address.
    mutating func answered(
        _ address: PeerAddress, by peer: PeerID, isIndirect: Bool = false, at now: MonotonicInstant
    ) -> Bool {
        guard let before = seeds.first(where: { $0.address == address }) else { return false }
        change(address) {
            $0.peer = peer
            $0.failures = 0
            $0.isJoining = false
            $0.indirectAnswers = isIndirect ? $0.indirectAnswers + 1 : 0
            $0.nextAt = now + ($0.needsRedial ? Self.startupRetryDelay * (1 << before.indirectAnswers) : Self.checkInterval)
        }
        return !before.needsRedial && (before.peer != peer || before.failures > 0)
    }

    /// Returns whether this is the first failure in a row.
    mutating func failed(_ address: PeerAddress, at now: MonotonicInstant, random: inout SplitMix64) -> Bool {
        guard let before = seeds.first(where: { $0.address == address }) else { return false }
        let delay = isStarting ? Self.startupRetryDelay : Self.backoff(failures: before.failures, random: &random)
        let failures = isStarting ? 1 : before.failures + 1
        change(address) {
            $0.failures = failures
            $0.isJoining = false
            $0.nextAt = now + delay
        }
        return before.failures == 0
    }

    /// The remembered addresses to ask now; none once this node has company.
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
        // A whole lap without an answer lengthens the wait.
        let laps = rounds * Self.rememberedBatchSize / remembered.count
        rounds += 1
        rememberedNextAt = now + Self.backoff(failures: laps, random: &random)
        return batch
    }

    /// 1 s, 2 s, 4 s … 60 s, each ± 10 %, so that seeds that come back are not met by all at once.
    private static func backoff(failures: Int, random: inout SplitMix64) -> Duration {
        let base = min(backoffMax, backoffMin * (1 << min(failures, 6)))
        let jitter = Double(random.next() >> 11) / Double(1 << 53)
        return base * (0.9 + 0.2 * jitter)
    }

    private mutating func change(_ address: PeerAddress, _ change: (inout Contact) -> Void) {
        guard let index = seeds.firstIndex(where: { $0.address == address }) else { return }
        change(&seeds[index])
    }
}
