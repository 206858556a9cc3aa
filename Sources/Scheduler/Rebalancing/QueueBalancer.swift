internal import ClusterModel
internal import Solver

/// Evens out the queues of a cluster without a free slot: says which step asks where for its wait, and whether it moves.
///
/// The waits of the most urgent steps differ little, however long the queues behind them are. So other steps ask too, and
/// work leaves a long queue early: at the end the node's one link could not feed all the slots that become free.
struct QueueBalancer: Sendable {
    /// Between two comparisons.
    private static let periodNanoseconds = Duration.seconds(2).nanoseconds
    /// Nodes that one comparison asks, beside the takers.
    private static let askedMax = 8
    /// Nodes that got the last steps are asked again: they have most inputs of the next ones.
    private static let takersMax = 3
    /// One of so many comparisons is for the most urgent step.
    private static let urgentEvery: UInt64 = 4
    /// A step moves only if that saves so many seconds, and this share of its wait: estimates are not better than that.
    private static let gainSecondsMin = 5.0
    private static let gainShareMin = 0.2

    private let node: PeerID
    private var count: UInt64 = 0
    private var comparedAt: MonotonicInstant?
    private var takers: [NodeInfo] = []

    init(node: PeerID) { self.node = node }

    private func isDue(at now: MonotonicInstant) -> Bool {
        comparedAt.map { now.nanoseconds - $0.nanoseconds >= Self.periodNanoseconds } ?? true
    }

    /// Keeps the takers as gossip describes them now, if a comparison is due.
    mutating func refresh(from peers: [NodeInfo], at now: MonotonicInstant) {
        guard isDue(at: now) else { return }
        takers = takers.compactMap { taker in peers.firstIndex { $0.peer == taker.peer }.map { peers[$0] } }
    }

    /// The step that asks now, and the nodes that it asks: some `busy` ones and the takers; nil when none asks.
    mutating func next(
        of steps: ArraySlice<RebalancePolicy.Step>, beside busy: [NodeInfo], at now: MonotonicInstant
    ) -> (step: RebalancePolicy.Step, asked: [NodeInfo])? {
        guard isDue(at: now), let step = choose(of: steps), step.outlook != nil else { return nil }
        let fits = { (other: NodeInfo) in
            other.standing == .well && !other.isSuspect && step.constraints.isSatisfied(by: other)
        }
        var asked = Array(busy.filter(fits).prefix(Self.askedMax))
        asked += takers.filter { taker in fits(taker) && !asked.contains { $0.peer == taker.peer } }
        guard !asked.isEmpty else { return nil }
        comparedAt = now
        return (step, asked)
    }

    /// The node where the step would start much sooner than here, its move counted; nil when it stays.
    mutating func taker(of step: RebalancePolicy.Step, among asked: [NodeInfo], _ offers: [Candidate]) -> PeerID? {
        let toll = step.outlook?.isSmall == true ? Placement.smallLinkToll : Placement.linkToll
        let start = { (offer: Candidate) in (offer.waitSeconds ?? .infinity) + (1 + toll) * offer.pullSeconds }
        guard let here = offers.first(where: { $0.peer == node })?.waitSeconds,
            let best = offers.filter({ $0.peer != node }).min(by: { start($0) < start($1) }),
            start(best) + max(Self.gainSecondsMin, Self.gainShareMin * here) <= here
        else { return nil }
        takers = (takers.filter { $0.peer != best.peer } + asked.filter { $0.peer == best.peer }).suffix(Self.takersMax)
        return best.peer
    }

    /// The most urgent step if it is its turn or its build is small; else the more urgent of any two.
    private mutating func choose(of steps: ArraySlice<RebalancePolicy.Step>) -> RebalancePolicy.Step? {
        let isLess = { (one: Int, other: Int) in
            steps[one].outlook?.urgency ?? 0 < steps[other].outlook?.urgency ?? 0
        }
        guard let first = steps.indices.max(by: isLess) else { return nil }
        defer { count += 1 }
        guard count % Self.urgentEvery != 0, steps[first].outlook?.isSmall != true else { return steps[first] }
        let (draw, size) = (SplitMix64.mix(count), UInt64(steps.count))
        let (one, other) = (steps.startIndex + Int(draw % size), steps.startIndex + Int((draw >> 32) % size))
        return steps[isLess(one, other) ? other : one]
    }
}
