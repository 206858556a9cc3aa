package import ClusterModel
package import OCI
internal import Solver

/// A node that could run a segment, with what it said of itself when it was asked.
package struct Candidate: Hashable, Sendable {
    package var peer: PeerID
    package var slots: Int
    package var running: Int
    /// Segments waiting for a slot there.
    package var queued: Int
    /// Bytes of inputs that the node lacks.
    package var bytesToPull: Int64
    /// Whether it holds all of the segment's primary input.
    package var holdsPrimaryInput: Bool
    /// Whether it has a step in its queue for any free slot that it finds (`RebalancePolicy`).
    package var seeksSlots: Bool
    /// Whether the segment would start at once in a spare slot, however many wait.
    package var lendsSlot = false
    /// The time until the step would have a slot, by the outlooks of the steps there; nil when the node does not say.
    package var waitSeconds: Double?
    /// Bytes of the inputs that it needs for an earlier step anyway.
    var sharedBytes: Int64 = 0

    package init(
        peer: PeerID, slots: Int, running: Int, queued: Int, bytesToPull: Int64,
        holdsPrimaryInput: Bool = false, seeksSlots: Bool = false
    ) {
        self.peer = peer
        self.slots = slots
        self.running = running
        self.queued = queued
        self.bytesToPull = bytesToPull
        self.holdsPrimaryInput = holdsPrimaryInput
        self.seeksSlots = seeksSlots
    }

    /// Slots that a step would get at once.
    var freeSlots: Int { queued > 0 ? 0 : max(0, slots - running) }

    var pullSeconds: Double { Double(bytesToPull) / Placement.assumedLinkRate }

    /// The load that a node offers: steps that still fetch their inputs there count as if they had them.
    package static func load(
        _ load: (running: Int, queued: Int), arriving: Int, slots: Int
    ) -> (running: Int, queued: Int) {
        let seated = min(arriving, max(0, slots - load.running))
        return (load.running + seated, load.queued + arriving - seated)
    }
}

/// A candidate with the terms of its score.
package struct RankedCandidate: Hashable, Sendable {
    package var candidate: Candidate
    package var queueDelaySeconds: Double
    package var pullSeconds: Double
    package var runSeconds: Double
    /// At a node without a free slot the pull also holds up the inputs of others.
    var tollSeconds: Double

    /// `max(queue delay, pull time) + run time + toll`: pulling goes on while the segment waits for its slot.
    package var scoreSeconds: Double { max(queueDelaySeconds, pullSeconds) + runSeconds + tollSeconds }
}

/// How good a node is for new work; a later kind gets some only when there is no earlier one.
package enum NodeCondition: Int, Hashable, Sendable, CaseIterable, Comparable {
    case well
    /// It was late lately, or its disk is low.
    case strained
    /// It takes no new work from others, but its own builds' when nobody else is there.
    case draining
    /// It said that it cannot run steps; by now it may.
    case unable

    package static func < (left: NodeCondition, right: NodeCondition) -> Bool { left.rawValue < right.rawValue }
}

/// Dynamic list scheduling of one segment: locality and load in one unit, seconds; the least wins.
package enum Placement {
    /// How much slower a step runs on a node whose slots are all busy: cores, memory and disk are shared.
    package static let contention = 0.5
    /// The seconds that a second on the link of a busy node costs: without that toll a full cluster moves three times the
    /// bytes for shorter waits, and then waits for its links.
    package static let linkToll = 16.0
    /// The same for the step of a small build, which has few inputs and cannot make up for a wait.
    static let smallLinkToll = 4.0
    /// Scores closer than this are a tie: estimates are not better than that.
    package static let tieSeconds = 0.02
    /// Candidates that are asked for their gossiped load before a segment is placed; nodes with its inputs come on top.
    package static let askedMax = 3
    /// The assumed rate of every link between nodes, in bytes per second (about 1 Gbit/s).
    package static let assumedLinkRate = DownloadRate.assumed

    /// The nodes that are asked for work, as groups: one of a later group only when none of an earlier one takes it.
    package static func groups(_ nodes: [(peer: PeerID, standing: NodeCondition)]) -> [[PeerID]] {
        NodeCondition.allCases.map { standing in nodes.filter { $0.standing == standing }.map(\.peer) }
            .filter { !$0.isEmpty }
    }

    /// The score of one candidate for work of `runSeconds` on an idle node.
    package static func rank(_ candidate: Candidate, runSeconds: Double, isSmall: Bool = false) -> RankedCandidate {
        let slots = Double(max(1, candidate.slots))
        let ahead = Double(candidate.running + candidate.queued) - slots + 1
        // With a free slot there is no wait; else the k-th in line waits for k of the node's slots to finish.
        let wait = candidate.waitSeconds ?? ahead / slots * runSeconds
        let delay = ahead > 0 && !candidate.lendsSlot ? wait : 0
        let share = min(1, Double(candidate.running) / slots)
        let tolled = candidate.freeSlots == 0 ? max(0, candidate.bytesToPull - candidate.sharedBytes) : 0
        return RankedCandidate(
            candidate: candidate, queueDelaySeconds: delay,
            pullSeconds: candidate.pullSeconds,
            runSeconds: runSeconds * (1 + contention * share),
            tollSeconds: (isSmall ? smallLinkToll : linkToll) * Double(tolled) / assumedLinkRate)
    }

    /// The candidates, best first; at most `count` of them.
    ///
    /// Ties go to the holder of the primary input, then to the home node, which has the client, then by rendezvous hash
    /// of the segment's key, so that equal work of different homes meets.
    package static func rank(
        _ candidates: [Candidate], runSeconds: Double, isSmall: Bool = false, coordinator: PeerID, key: Digest,
        best count: Int = .max
    ) -> [RankedCandidate] {
        let ranked = candidates.map { rank($0, runSeconds: runSeconds, isSmall: isSmall) }
        let best = ranked.map(\.scoreSeconds).min() ?? 0
        // Of hundreds only the first few are wanted: the rest is not sorted.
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
