import ClusterModel

@testable import Gossip

/// Applies single rules of failure detection without the events that lead to them.
extension Bench {
    mutating func startProbe(of id: PeerID, for purpose: Probe.Purpose, at now: MonotonicInstant) {
        node.detector.prober.start(of: id, for: purpose, at: now, as: &node.local)
    }

    mutating func advanceProbes(at now: MonotonicInstant) { node.detector.advanceProbes(at: now, as: &node.local) }

    mutating func accuse(_ entry: MemberTable.Entry, evidence: Suspicion.Evidence, at now: MonotonicInstant) {
        node.detector.accuse(entry, evidence: evidence, at: now, as: &node.local)
    }

    mutating func setSuspicion(_ suspicion: Suspicion?, of id: PeerID) {
        node.detector.setSuspicion(suspicion, of: id, as: &node.local)
    }

    mutating func handleAlive(_ id: PeerID, bootID: UInt64, incarnation: UInt32, at now: MonotonicInstant) {
        node.detector.handleAlive(id, bootID: bootID, incarnation: incarnation, at: now, as: &node.local)
    }

    mutating func processSuspicions(at now: MonotonicInstant) {
        node.detector.processSuspicions(at: now, as: &node.local)
    }

    mutating func markDown(
        _ entry: MemberTable.Entry, by claim: MemberClaim, to state: Member.State, at now: MonotonicInstant
    ) {
        node.detector.markDown(entry, by: claim, to: state, at: now, as: &node.local)
    }

    /// The time of an accusation's next action.
    func dueAt(_ suspicion: Suspicion) -> MonotonicInstant {
        suspicion.dueAt(node.local.configuration, membersUp: node.upCount)
    }
}
