internal import ClusterModel
internal import Solver

/// Balances queues when the cluster has no free slot, by comparing a step's expected wait here and on other nodes.
///
/// The most urgent steps wait about equally long on all nodes, however long the queues behind them are, so other steps
/// are compared too. Work must leave a long queue early: near the end, the node's one link could not feed all the slots
/// that become free.
struct QueueBalancer: Sendable {
    /// The interval between two comparisons.
    private static let intervalNanoseconds = Duration.seconds(2).nanoseconds
    /// The number of nodes that one comparison queries, in addition to the recent targets.
    ///
    /// It is halved whenever the step stays, because queues that are balanced tend to remain so.
    private static let fanOuts = 2...8
    /// The number of recent targets that are queried again, because they have most inputs of the next steps.
    private static let targetsMax = 3
    /// One in this many comparisons is for the most urgent step.
    private static let urgentEvery: UInt64 = 4
    /// A step moves only if that saves this many seconds and this share of its wait; the estimates are not more
    /// precise.
    private static let gainSecondsMin = 5.0
    private static let gainShareMin = 0.2

    private let node: PeerID
    private var count: UInt64 = 0
    private var fanOut = Self.fanOuts.upperBound
    private var comparedAt: MonotonicInstant?
    private var targets: [NodeInfo] = []

    init(node: PeerID) { self.node = node }

    private func isDue(at now: MonotonicInstant) -> Bool {
        comparedAt.map { now.nanoseconds - $0.nanoseconds >= Self.intervalNanoseconds } ?? true
    }

    /// Updates the recent targets from gossip, if a comparison is due.
    mutating func refresh(from peers: [NodeInfo], at now: MonotonicInstant) {
        guard isDue(at: now) else { return }
        targets = targets.compactMap { target in peers.firstIndex { $0.peer == target.peer }.map { peers[$0] } }
    }

    /// Returns the step to compare and the nodes to query: some `busy` ones and the recent targets.
    ///
    /// Returns nil if no comparison is due.
    mutating func next(
        of steps: ArraySlice<RebalancePolicy.Step>, beside busy: [NodeInfo], at now: MonotonicInstant
    ) -> (step: RebalancePolicy.Step, queried: [NodeInfo])? {
        guard isDue(at: now), let step = choose(of: steps), step.estimate != nil else { return nil }
        let fits = { (other: NodeInfo) in
            other.condition == .healthy && !other.isSuspect && step.constraints.isSatisfied(by: other)
        }
        var queried = Array(busy.filter(fits).prefix(fanOut))
        queried += targets.filter { target in fits(target) && !queried.contains { $0.peer == target.peer } }
        guard !queried.isEmpty else { return nil }
        comparedAt = now
        return (step, queried)
    }

    /// Returns the node where the step would start much sooner, including the transfer of its inputs and its loss
    /// there; nil if the step stays.
    mutating func target(
        of step: RebalancePolicy.Step, among queried: [NodeInfo], _ offers: [Candidate], at now: MonotonicInstant
    ) -> PeerID? {
        let penalty = step.estimate?.isSmall == true ? Placement.smallLinkPenalty : Placement.linkPenalty
        let start = { (offer: Candidate) in
            (offer.waitSeconds ?? .infinity) + (1 + penalty) * offer.pullSeconds + step.lossSeconds(on: offer, at: now)
        }
        guard let here = offers.first(where: { $0.peer == node })?.waitSeconds,
            let best = offers.filter({ $0.peer != node }).min(by: { start($0) < start($1) }),
            start(best) + max(Self.gainSecondsMin, Self.gainShareMin * here) <= here
        else {
            fanOut = max(Self.fanOuts.lowerBound, fanOut / 2)
            return nil
        }
        fanOut = Self.fanOuts.upperBound
        targets = (targets.filter { $0.peer != best.peer } + queried.filter { $0.peer == best.peer }).suffix(
            Self.targetsMax)
        return best.peer
    }

    /// Chooses the most urgent step if it is its turn or its build is small; otherwise the more urgent of two random
    /// steps.
    private mutating func choose(of steps: ArraySlice<RebalancePolicy.Step>) -> RebalancePolicy.Step? {
        let isLess = { (one: Int, other: Int) in
            steps[one].estimate?.urgency ?? 0 < steps[other].estimate?.urgency ?? 0
        }
        guard let first = steps.indices.max(by: isLess) else { return nil }
        defer { count += 1 }
        guard count % Self.urgentEvery != 0, steps[first].estimate?.isSmall != true else { return steps[first] }
        let (draw, size) = (SplitMix64.mix(count), UInt64(steps.count))
        let (one, other) = (steps.startIndex + Int(draw % size), steps.startIndex + Int((draw >> 32) % size))
        return steps[isLess(one, other) ? other : one]
    }
}
