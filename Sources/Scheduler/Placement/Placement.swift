package import ClusterModel
package import OCI
internal import Solver

/// A node that could run a segment, with the load that it reported in its offer.
package struct Candidate: Hashable, Sendable {
    package var peer: PeerID
    package var slots: Int
    package var running: Int
    /// The number of steps waiting for a slot.
    package var queued: Int
    /// The bytes of input layers that the node lacks.
    package var bytesToPull: Int64
    /// Whether the node has all layers of the segment's primary input.
    package var holdsPrimaryInput: Bool
    /// Whether the node has a queued step that it would move to any free slot (`RebalancePolicy`).
    package var isRebalancing: Bool
    /// Whether the segment would start at once in a spare slot, regardless of the queue.
    package var offersSpareSlot = false
    /// Whether the step's memory does not fit beside that of the node's steps, so that it would wait even for a free slot.
    package var lacksMemory = false
    /// The share of the node's CPUs that its running steps are expected to use; it can exceed 1.
    package var cpuLoad = 0.0
    /// The expected wait for a slot, from the estimates of the steps on the node; nil if the node reported none.
    package var waitSeconds: Double?
    /// The bytes of input that the node has to fetch for an earlier step anyway.
    var sharedBytes: Int64 = 0
    /// The measured rate between this node and the one that asked, in bytes per second; nil before the first transfer.
    package var linkRate: Double?
    /// The factor by which the node's CPU is slower than that of the one that asked.
    package var slowdown = 1.0

    package init(
        peer: PeerID, slots: Int, running: Int, queued: Int, bytesToPull: Int64,
        holdsPrimaryInput: Bool = false, isRebalancing: Bool = false
    ) {
        self.peer = peer
        self.slots = slots
        self.running = running
        self.queued = queued
        self.bytesToPull = bytesToPull
        self.holdsPrimaryInput = holdsPrimaryInput
        self.isRebalancing = isRebalancing
    }

    /// The slots that are available at once.
    var freeSlots: Int { queued > 0 || lacksMemory ? 0 : max(0, slots - running) }

    /// At most the assumed rate, which also applies to the asking node: a fast link must not make a peer seem closer.
    var pullRate: Double { min(linkRate ?? .infinity, Placement.assumedLinkRate) }

    var pullSeconds: Double { Double(bytesToPull) / pullRate }

    /// Returns the time that work loses on this node, to a slower CPU and to the return of its result.
    ///
    /// A loss within the precision of the estimates is 0.
    package func lossSeconds(runSeconds: Double, resultBytes: Int64) -> Double {
        let computing = slowdown >= Placement.slowdownMin ? runSeconds * (slowdown - 1) : 0
        let loss = computing + (linkRate.map { Double(resultBytes) / $0 } ?? 0)
        return loss > max(Placement.lossSecondsMin, Placement.lossShareMin * runSeconds) ? loss : 0
    }

    /// Returns the load to report in an offer.
    ///
    /// Steps that are still fetching their inputs count as running or queued.
    package static func load(
        _ load: (running: Int, queued: Int), arriving: Int, slots: Int
    ) -> (running: Int, queued: Int) {
        let admitted = min(arriving, max(0, slots - load.running))
        return (load.running + admitted, load.queued + arriving - admitted)
    }
}

/// A candidate with the terms of its score.
package struct RankedCandidate: Hashable, Sendable {
    package var candidate: Candidate
    package var queueDelaySeconds: Double
    package var pullSeconds: Double
    package var runSeconds: Double
    /// The penalty for pulling to a node without a free slot, which delays the inputs of other steps.
    var penaltySeconds: Double
    /// See `Candidate.lossSeconds`.
    var lossSeconds: Double

    /// `max(queue delay, pull time) + run time + loss + penalty`: inputs are pulled while the segment waits for a slot.
    package var scoreSeconds: Double { max(queueDelaySeconds, pullSeconds) + runSeconds + lossSeconds + penaltySeconds }
}

/// A node's fitness for new work.
///
/// A node in a later condition gets work only if no node in an earlier one takes it.
package enum NodeCondition: Int, Hashable, Sendable, CaseIterable, Comparable {
    case healthy
    /// The node's event loop stalled recently, or its disk is low.
    case degraded
    /// The node takes no new work from peers.
    ///
    /// It runs its own builds' steps only if no other node does.
    case draining
    /// The node reported that it cannot run steps; it may have recovered since.
    case notReady

    package static func < (left: NodeCondition, right: NodeCondition) -> Bool { left.rawValue < right.rawValue }
}

/// Scores nodes for one segment (dynamic list scheduling).
///
/// Locality and load are both expressed in seconds, and the lowest score wins.
package enum Placement {
    /// The slowdown of a step on a node whose slots are all busy, because CPUs, memory and disk are shared.
    package static let contention = 0.5
    /// The score added per second of transfer to a busy node.
    ///
    /// Without this penalty a full cluster transfers three times as many bytes to shorten waits, and its links become
    /// the bottleneck.
    package static let linkPenalty = 16.0
    /// The penalty for a step of a small build, which has few inputs and cannot make up for a wait.
    static let smallLinkPenalty = 4.0
    /// Scores closer than this are a tie, because the estimates are not more precise.
    package static let tieSeconds = 0.02
    /// The number of best nodes, by gossiped load, that are queried for an offer.
    ///
    /// Holders of inputs are queried in addition.
    package static let queriedMax = 3
    /// Nodes whose speeds differ by less count as equal: the measurement is coarse, and two branches still gain.
    static let slowdownMin = 2.0
    /// A loss counts only if it exceeds this many seconds and this share of the run time.
    static let lossSecondsMin = 0.2
    static let lossShareMin = 0.1
    /// The assumed rate of a link that has not been measured, in bytes per second (about 1 Gbit/s).
    package static let assumedLinkRate = DownloadRate.assumed
    /// Inputs up to this size follow their step to any node; larger ones are prefetched before the step moves.
    package static let smallInputBytesMax: Int64 = 4 << 20
    /// The rate of a slow link, in bytes per second (50 Mbit/s).
    private static let slowLinkRate = 6_250_000.0

    /// Groups nodes by condition, best first.
    ///
    /// A group is queried only if no node of an earlier group makes an offer.
    package static func groups(_ nodes: [(peer: PeerID, condition: NodeCondition)]) -> [[PeerID]] {
        NodeCondition.allCases.map { condition in nodes.filter { $0.condition == condition }.map(\.peer) }
            .filter { !$0.isEmpty }
    }

    /// Scores one candidate for work that takes `runSeconds` on an idle node.
    package static func rank(
        _ candidate: Candidate, runSeconds: Double, resultBytes: Int64 = 0, isSmall: Bool = false
    ) -> RankedCandidate {
        let slots = Double(max(1, candidate.slots))
        let ahead = Double(candidate.running + candidate.queued) - slots + 1
        // With a free slot there is no wait. Otherwise the k-th queued step waits for k running steps to finish.
        let wait = candidate.waitSeconds ?? max(1, ahead) / slots * runSeconds
        let delay = candidate.lacksMemory || (ahead > 0 && !candidate.offersSpareSlot) ? wait : 0
        let share = min(1, max(Double(candidate.running) / slots, candidate.cpuLoad))
        let penalizedBytes = candidate.freeSlots == 0 ? max(0, candidate.bytesToPull - candidate.sharedBytes) : 0
        return RankedCandidate(
            candidate: candidate, queueDelaySeconds: delay,
            pullSeconds: candidate.pullSeconds,
            runSeconds: runSeconds * (1 + contention * share),
            penaltySeconds: (isSmall ? smallLinkPenalty : linkPenalty) * Double(penalizedBytes) / candidate.pullRate,
            lossSeconds: candidate.lossSeconds(runSeconds: runSeconds, resultBytes: resultBytes))
    }

    /// Moves a node that has the inputs to the front, if the best one is free but needs a transfer or has a loss.
    ///
    /// The step then waits in the holder's queue while a free node prefetches its inputs (`RebalancePolicy`), so no
    /// estimate has to be right. A step that the holder would start at once never moves later, so it still goes to the
    /// best candidate if that pays even on a slow link.
    static func preferringHolder(_ ranked: [RankedCandidate]) -> [RankedCandidate] {
        let holders = ranked.indices.filter { ranked[$0].candidate.bytesToPull <= smallInputBytesMax }
        guard let best = ranked.first, best.candidate.freeSlots > 0,
            let index = holders.first(where: { ranked[$0].lossSeconds == 0 }) ?? holders.first
        else { return ranked }
        let holder = ranked[index]
        let slowScore = best.runSeconds + best.lossSeconds + Double(best.candidate.bytesToPull) / slowLinkRate
        if holder.candidate.freeSlots > 0, slowScore < holder.scoreSeconds { return ranked }
        return [holder] + ranked[..<index] + ranked[(index + 1)...]
    }

    /// Returns the best `count` candidates, best first.
    ///
    /// Ties go to the holder of the primary input, then to the coordinator, which has the client's session. Remaining
    /// ties are broken by rendezvous hash of the segment's key, so that different coordinators send equal work to the
    /// same node.
    package static func rank(
        _ candidates: [Candidate], runSeconds: Double, resultBytes: Int64 = 0, isSmall: Bool = false,
        coordinator: PeerID, key: Digest, best count: Int = .max
    ) -> [RankedCandidate] {
        let ranked = candidates.map { rank($0, runSeconds: runSeconds, resultBytes: resultBytes, isSmall: isSmall) }
        let best = ranked.map(\.scoreSeconds).min() ?? 0
        // A partial insertion sort: only the first few of possibly hundreds are needed.
        var first: [(place: (Double, Int, UInt64, PeerID), index: Int)] = []
        for (index, candidate) in candidates.enumerated() {
            let score = ranked[index].scoreSeconds
            let place = (
                score <= best + tieSeconds ? best : score,
                (candidate.holdsPrimaryInput ? 0 : 2) + (candidate.peer == coordinator ? 0 : 1),
                ~RendezvousHash.weight(of: candidate.peer, for: key), candidate.peer
            )
            let position = first.lastIndex { $0.place < place }.map { $0 + 1 } ?? 0
            guard position < count else { continue }
            first.insert((place, index), at: position)
            if first.count > count { first.removeLast() }
        }
        return first.map { ranked[$0.index] }
    }
}
