internal import ClusterModel

/// One probe under way.
struct Probe: Hashable, Sendable {
    enum Purpose: Hashable, Sendable {
        /// The period's turn.
        case scheduled
        /// Asked to confirm somebody's accusation.
        case confirmation
        /// Somebody says that it is dead.
        case challenge
        /// The last look before a verdict, or another look at a stalled suspect.
        case final
    }

    enum Stage: Hashable, Sendable, Comparable { case direct, relayed, moreRelayed }

    let number: UInt32
    let subject: PeerID
    let bootID: UInt64
    let purpose: Purpose
    let startedAt: MonotonicInstant
    /// Local health when it began.
    let multiplier: Int
    var stage = Stage.direct
    var relays: [PeerID] = []
    var nacks = 0
    /// What the connection showed so far.
    var evidence = Suspicion.Evidence.silence
    /// Who is waiting for the outcome.
    var requesters: [PeerID] = []
    /// Somebody's verdict, which this node would not take without a look of its own.
    var verdict: MemberClaim?
    /// A datagram to the subject could not be sent: the next stage begins without waiting.
    var isHurried = false

    static let requestersMax = 8

    /// When the next stage begins, or the probe has failed.
    func nextAt(period: Duration) -> MonotonicInstant {
        if isHurried { return startedAt }
        let share =
            switch stage {
            case .direct: ProbeTiming.relays
            case .relayed: ProbeTiming.moreRelays
            case .moreRelayed: ProbeTiming.failed
            }
        return startedAt + period.scaled(by: share * Double(multiplier))
    }
}

/// The waits of one probe, as shares of a period, all times local health.
enum ProbeTiming {
    /// Second ping and the first relay.
    static let relays = 0.10
    /// Third ping, more relays and the connection.
    static let moreRelays = 0.25
    static let failed = 0.45
    static let relaysFirst = 1
    static let relaysSecond = 3
    /// A relay says nack after this long.
    static let relayTimeout = 0.15
    /// A member that was heard this many periods ago needs no probe to clear it.
    static let recentContact = 0.4
    /// While too few have spoken, more confirmers are asked this often, in periods.
    static let confirmationRetry = 0.7
    /// The last look begins this long before a verdict, in periods.
    static let finalProbe = 0.5
    /// All have known a suspect for about 1.3 periods when the verdict comes; one that comes sooner after its suspicion
    /// than this is looked into.
    static let verdictAfter = 1.0
    /// A stalled suspect is looked at again this often, in periods.
    static let stalledProbe = 3.0
    /// A bystander looks for itself when a verdict is this late, in periods.
    static let bystander = 1.5
}

/// A probe that this node runs for another.
struct RelayedProbe: Hashable, Sendable {
    /// Of this node's own ping.
    let number: UInt32
    let subject: PeerID
    /// Of the requester's probe.
    let requestNumber: UInt32
    let requester: PeerAddress
    let deadline: MonotonicInstant
}

/// The probes that a node runs for others, in the order in which they were asked for.
struct RelayedProbes: Hashable, Sendable {
    private(set) var active: [RelayedProbe] = []

    /// Probes under way at once: bounds what others can make this node send.
    static let countMax = 128

    var isFull: Bool { active.count >= Self.countMax }

    mutating func begin(_ probe: RelayedProbe) {
        precondition(!isFull, "\(active.count + 1) probes for others, at most \(Self.countMax) may be under way")
        active.append(probe)
    }

    /// Takes out the probe that an answer of `subject` belongs to; nil if there is none.
    mutating func answered(_ number: UInt32, by subject: PeerID) -> RelayedProbe? {
        guard let index = active.firstIndex(where: { $0.number == number && $0.subject == subject }) else {
            return nil
        }
        return active.remove(at: index)
    }

    /// Takes out the probes that nobody answered in time.
    mutating func expired(at now: MonotonicInstant) -> [RelayedProbe] {
        let late = active.filter { $0.deadline <= now }
        if !late.isEmpty { active.removeAll { $0.deadline <= now } }
        return late
    }

    mutating func endAll() { active.removeAll() }
}
