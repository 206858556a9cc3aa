internal import ClusterModel

/// A probe in progress.
struct Probe: Hashable, Sendable {
    enum Purpose: Hashable, Sendable {
        /// The regular probe of a period.
        case scheduled
        /// A peer asked this node to confirm an accusation.
        case confirmation
        /// A peer claims that the subject is dead.
        case challenge
        /// The last probe before a verdict, or a repeated probe of a stalled suspect.
        case final
    }

    enum Stage: Hashable, Sendable, Comparable { case direct, relayed, moreRelayed }

    let number: UInt32
    let subject: PeerID
    let bootID: UInt64
    let purpose: Purpose
    let startedAt: MonotonicInstant
    /// The local health multiplier at its start.
    let multiplier: Int
    var stage = Stage.direct
    var relays: [PeerID] = []
    var nacks = 0
    /// The result of the TCP probe so far.
    var evidence = Suspicion.Evidence.noAnswer
    /// The peers that wait for the result.
    var requesters: [PeerID] = []
    /// A peer's verdict, which this node accepts only if the probe fails.
    var verdict: MemberClaim?
    /// Whether a send to the subject failed, so that the next stage begins at once.
    var isHurried = false

    static let requestersMax = 8

    /// The time at which the next stage begins or the probe fails.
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

/// The timing of probes and suspicions, in periods.
///
/// The stages of a probe are also multiplied by local health.
enum ProbeTiming {
    /// The start of the second ping and the first indirect probe.
    static let relays = 0.10
    /// The start of the third ping, more indirect probes and the TCP probe.
    static let moreRelays = 0.25
    static let failed = 0.45
    static let relaysFirst = 1
    static let relaysSecond = 3
    /// A relay sends a nack after this time.
    static let relayTimeout = 0.15
    /// A member that sent a datagram this recently is cleared without a probe.
    static let recentContact = 0.4
    /// The interval for asking more confirmers while too few have answered.
    static let confirmationRetry = 0.7
    /// The final probe begins this long before a verdict.
    static let finalProbe = 0.5
    /// A verdict normally arrives about 1.3 periods after the public suspicion.
    ///
    /// One that arrives sooner than this is verified by a probe.
    static let verdictAfter = 1.0
    /// The interval for probing a stalled suspect.
    static let stalledProbe = 3.0
    /// A node that is not the accuser probes the suspect itself when the verdict is this late.
    static let bystander = 1.5
}

/// An indirect probe that this node runs for a peer.
struct RelayedProbe: Hashable, Sendable {
    /// The number of this node's own ping.
    let number: UInt32
    let subject: PeerID
    /// The number of the requester's probe.
    let requestNumber: UInt32
    let requester: PeerAddress
    let deadline: MonotonicInstant
}

/// The indirect probes that this node runs for peers, oldest first.
struct RelayedProbes: Hashable, Sendable {
    private(set) var active: [RelayedProbe] = []

    /// The maximum number of concurrent probes, which bounds the traffic that peers can trigger.
    static let countMax = 128

    var isFull: Bool { active.count >= Self.countMax }

    mutating func begin(_ probe: RelayedProbe) {
        precondition(!isFull, "\(active.count + 1) probes for others, at most \(Self.countMax) may be under way")
        active.append(probe)
    }

    /// Removes and returns the probe that an ack from `subject` belongs to, if any.
    mutating func answered(_ number: UInt32, by subject: PeerID) -> RelayedProbe? {
        guard let index = active.firstIndex(where: { $0.number == number && $0.subject == subject }) else {
            return nil
        }
        return active.remove(at: index)
    }

    /// Removes and returns the probes that timed out.
    mutating func expired(at now: MonotonicInstant) -> [RelayedProbe] {
        let late = active.filter { $0.deadline <= now }
        if !late.isEmpty { active.removeAll { $0.deadline <= now } }
        return late
    }

    mutating func endAll() { active.removeAll() }
}
