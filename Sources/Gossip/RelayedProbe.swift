internal import ClusterModel

/// A probe that this node runs for another.
struct RelayedProbe: Hashable, Sendable {
    /// Of this node's own ping.
    let number: UInt32
    let subject: PeerID
    /// Of the requester's probe.
    let askedNumber: UInt32
    let requester: PeerAddress
    let deadline: MonotonicInstant
}

/// The probes that a node runs for others, in the order in which they were asked for.
struct RelayedProbes: Hashable, Sendable {
    private(set) var underWay: [RelayedProbe] = []

    /// Probes under way at once: bounds what others can make this node send.
    static let countMax = 128

    var isFull: Bool { underWay.count >= Self.countMax }

    mutating func begin(_ probe: RelayedProbe) {
        precondition(!isFull, "\(underWay.count + 1) probes for others, at most \(Self.countMax) may be under way")
        underWay.append(probe)
    }

    /// Takes out the probe that an answer of `subject` belongs to; nil if there is none.
    mutating func answered(_ number: UInt32, by subject: PeerID) -> RelayedProbe? {
        guard let index = underWay.firstIndex(where: { $0.number == number && $0.subject == subject }) else {
            return nil
        }
        return underWay.remove(at: index)
    }

    /// Takes out the probes that nobody answered in time.
    mutating func expired(at now: MonotonicInstant) -> [RelayedProbe] {
        let late = underWay.filter { $0.deadline <= now }
        if !late.isEmpty { underWay.removeAll { $0.deadline <= now } }
        return late
    }

    mutating func endAll() { underWay.removeAll() }
}
