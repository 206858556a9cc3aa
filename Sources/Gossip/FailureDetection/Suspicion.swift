internal import ClusterModel

/// A private or public accusation in progress, with the time that the accused has to refute it.
///
/// SWIM broadcasts a suspicion at once. Here the accuser first asks designated confirmers, and one ack to any of them
/// ends the accusation. Under packet loss, that keeps single failed probes from being broadcast.
struct Suspicion: Hashable, Sendable {
    /// The result of the accusers' TCP probes, weakest first.
    enum Evidence: UInt8, Hashable, Sendable, Comparable {
        /// There was no response.
        case noAnswer
        /// The kernel accepts connections, so the process is stopped or overloaded.
        case accepted
        /// The connection was refused, so the process is gone.
        case refused

        static func < (left: Evidence, right: Evidence) -> Bool { left.rawValue < right.rawValue }
    }

    let incarnation: UInt32
    let bootID: UInt64
    /// The time of the first accusation, as far as this node knows.
    var startedAt: MonotonicInstant
    /// The distinct accusers, in order of arrival.
    private(set) var accusers: [PeerID]
    var evidence: Evidence
    /// The time at which this node learned that the suspicion is public.
    ///
    /// Until then the member counts as alive.
    private(set) var publicSince: MonotonicInstant?
    /// Whether this node is the accuser that requests confirmations, publishes the suspicion and gives the verdict.
    var isOwn: Bool
    /// The time to ask more confirmers, while too few have answered.
    var nextConfirmationAt: MonotonicInstant?
    var confirmersQueried = 0
    /// The end of the accuser's final probe, which counts for a verdict that is due by then.
    var finalProbeEndsAt: MonotonicInstant?
    /// The factor for the minimum suspicion timeout of a flapping member.
    let damping: Double
    /// The number of accusers needed for a verdict after the minimum timeout.
    let accusersNeeded: Int

    static let accusersMax = 3
    /// The suspicion timeout, in periods, for a silent process whose kernel accepts connections.
    static let stalledPeriods = 30.0
    /// The number of accusers with refused connections that allows an immediate verdict.
    static let refusedNeeded = 2
    /// The number of accusers that makes an accusation public.
    static let publicNeeded = 2

    init(
        incarnation: UInt32, bootID: UInt64, accuser: PeerID, evidence: Evidence, isOwn: Bool, membersUp: Int,
        damping: Double, at now: MonotonicInstant
    ) {
        self.incarnation = incarnation
        self.bootID = bootID
        startedAt = now
        accusers = [accuser]
        self.evidence = evidence
        self.isOwn = isOwn
        self.damping = damping
        // The subject and the accuser cannot be confirmers.
        accusersNeeded = min(Self.accusersMax, 1 + max(0, membersUp - 2))
    }

    /// Adds an accuser and its evidence.
    mutating func confirm(by accuser: PeerID, evidence seen: Evidence) {
        evidence = max(evidence, seen)
        guard !accusers.contains(accuser), accusers.count < 2 * Self.accusersMax else { return }
        accusers.append(accuser)
    }

    /// Discards the earlier confirmations and restarts the timeout with one accuser.
    mutating func restart(by accuser: PeerID, at now: MonotonicInstant) {
        startedAt = now
        accusers = [accuser]
        finalProbeEndsAt = nil
    }

    /// Takes over what the first accuser has found since.
    ///
    /// Its claim that a stalled member has gone silent may be stale, and arrive just before its verdict when a partition
    /// heals. So that verdict is not expected until the claim has been public for a while.
    mutating func replaceEvidence(by seen: Evidence, at now: MonotonicInstant) {
        if evidence == .accepted, seen != .accepted { publicSince = now }
        evidence = seen
    }

    var isPublic: Bool { publicSince != nil }

    /// Marks the suspicion as broadcast.
    mutating func becomePublic(at now: MonotonicInstant) { publicSince = publicSince ?? now }

    var isReadyToPublish: Bool { accusers.count >= min(Self.publicNeeded, accusersNeeded) }

    mutating func extend(by duration: Duration) { startedAt = startedAt + duration }

    /// Extends the suspicion after a pause of this process; verdicts in its socket may be as old as the pause.
    mutating func compensatePause(for duration: Duration, at now: MonotonicInstant) {
        extend(by: duration)
        finalProbeEndsAt = nil
        if isPublic { publicSince = now }
    }

    /// The time at which the accused is declared dead unless it refutes.
    func deadline(_ configuration: GossipConfiguration, membersUp: Int) -> MonotonicInstant {
        let periods: Double
        switch evidence {
        case .refused where accusers.count >= min(Self.refusedNeeded, accusersNeeded): periods = 0
        case .accepted: periods = Self.stalledPeriods
        case .refused, .noAnswer:
            periods =
                accusers.count >= accusersNeeded
                ? configuration.suspicionPeriodsMin * damping : configuration.suspicionPeriodsMax(membersUp: membersUp)
        }
        return startedAt + configuration.period * periods
    }

    /// The time of the next action: a confirmation request, the start or end of the final probe, or a bystander's
    /// probe.
    func dueAt(_ configuration: GossipConfiguration, membersUp: Int) -> MonotonicInstant {
        let deadline = deadline(configuration, membersUp: membersUp)
        guard isOwn else {
            let periods = configuration.suspicionPeriodsMin * damping
            let due = evidence == .accepted ? deadline : startedAt + configuration.period * periods
            // A bystander that has probed waits before it probes again.
            return max(due + configuration.period * ProbeTiming.bystander, nextConfirmationAt ?? due)
        }
        var due =
            finalProbeEnd(forVerdictAt: deadline) ?? finalProbeStart(before: deadline, period: configuration.period)
        if accusers.count < accusersNeeded, let nextConfirmationAt { due = min(due, nextConfirmationAt) }
        return due
    }

    /// The time of the accuser's next probe.
    private func finalProbeStart(before deadline: MonotonicInstant, period: Duration) -> MonotonicInstant {
        let last = deadline + period * -ProbeTiming.finalProbe
        if evidence == .accepted, let nextConfirmationAt { return min(nextConfirmationAt, last) }
        return last
    }

    /// The end of the final probe for this verdict; nil if none has started or the verdict was postponed since.
    func finalProbeEnd(forVerdictAt deadline: MonotonicInstant) -> MonotonicInstant? {
        finalProbeEndsAt.flatMap { $0 >= deadline ? $0 : nil }
    }

    /// Whether a verdict is plausible, as opposed to a stale one from across a healed partition.
    ///
    /// A plausible verdict follows a suspicion that has been public for a while, has the same evidence, and concerns a
    /// member that has been silent.
    func expects(
        _ verdict: MemberClaim, lastContact: MonotonicInstant?, _ configuration: GossipConfiguration,
        at now: MonotonicInstant
    ) -> Bool {
        guard let publicSince, (evidence == .accepted) == (verdict.evidence == .accepted) else { return false }
        let quiet = configuration.period * configuration.suspicionPeriodsMin
        return now - publicSince >= configuration.period * ProbeTiming.verdictAfter
            && lastContact.map { now - $0 >= quiet } ?? true
    }
}

/// Counts how often a member recently returned from the dead; a flapping member gets longer to refute.
struct FlapCounter: Hashable, Sendable {
    private var count: UInt8 = 0
    private var lastAt = MonotonicInstant(nanoseconds: .min)

    /// The count is reset after a member has stayed up for this long.
    static let resetInterval: Duration = .seconds(600)
    static let factorMax = 8.0

    mutating func countReturn(at now: MonotonicInstant) {
        count = isFresh(at: now) ? min(3, count + 1) : 1
        lastAt = now
    }

    /// The factor for the minimum suspicion timeout: 1, 2, 4 or 8.
    func factor(at now: MonotonicInstant) -> Double {
        isFresh(at: now) ? min(Self.factorMax, Double(1 << count)) : 1
    }

    private func isFresh(at now: MonotonicInstant) -> Bool {
        count > 0 && now.nanoseconds < lastAt.nanoseconds &+ Self.resetInterval.nanoseconds
    }
}
