package import ClusterModel

/// Decides which nodes are asked for their status of a cache mount, and when the answers have all finished writes.
///
/// An arbiter's listing is satisfied when its active nodes have answered, and some answers cover the writes of its idle
/// ones. The search ends when that holds for a quorum. If there can be no quorum, it asks all members.
package struct MountSearch: Sendable {
    /// The number of a listing's idle holders that are asked at a time, so that a silent one delays nothing.
    private static let idleCallsMax = 3

    private let selfID: PeerID
    private let live: Set<PeerID>
    private let arbiters: MountArbiters.Choice
    private var asked: Set<PeerID> = []
    private var answered: Set<PeerID> = []
    private var failed: Set<PeerID> = []
    private var listings: [PeerID: MountListing] = [:]
    private var waitsForReturned = true
    /// The writes of the nodes that have answered.
    package private(set) var found = MountVersion()

    /// `live` includes this node, which is asked like any other.
    package init(selfID: PeerID, live: Set<PeerID>, arbiters: MountArbiters.Choice) {
        (self.selfID, self.live, self.arbiters) = (selfID, live, arbiters)
    }

    /// Whether too few arbiters are left for a quorum.
    package var asksAll: Bool { arbiters.settled.count { listings[$0] != nil || isOpen($0) } < arbiters.quorum }

    package var isComplete: Bool {
        guard !isOpen(selfID) else { return false }
        guard !asksAll else { return !live.contains(where: isOpen) }
        guard !waitsForReturned || !arbiters.returned.contains(where: isOpen) else { return false }
        return received.count { !needed(for: $0).contains(where: isOpen) } >= arbiters.quorum
    }

    /// The nodes that have not answered, and may have writes that `found` lacks.
    package var missing: [PeerID] { (asksAll ? failed : failed.intersection(received.flatMap(needed))).sorted() }

    /// The idle holders whose answers were not needed.
    var skipped: [PeerID] {
        var seen: Set<PeerID> = []
        return received.flatMap(\.idle).filter { isOpen($0) && seen.insert($0).inserted }
    }

    /// Returns the nodes to ask now; each is returned once.
    package mutating func next() -> [PeerID] {
        var wanted = [selfID] + arbiters.all + arbiters.returned
        if asksAll {
            wanted += live.sorted()
        } else if received.count >= arbiters.quorum {
            for listing in received {
                wanted += listing.active
                if !found.covers(listing.version) { wanted += listing.idle.filter(isOpen).prefix(Self.idleCallsMax) }
            }
        }
        return wanted.filter { live.contains($0) && asked.insert($0).inserted }
    }

    /// Records a node's answer; an arbiter that has just started gives no listing.
    package mutating func receive(_ version: MountVersion, _ listing: MountListing?, from node: PeerID) {
        answered.insert(node)
        found = found.merging(version)
        listings[node] = listing
    }

    package mutating func callFailed(_ node: PeerID) { failed.insert(node) }

    /// Ends the wait for members that have just returned, which may be silent again.
    package mutating func stopWaitingForReturned() { waitsForReturned = false }

    private var received: [MountListing] { arbiters.settled.compactMap { listings[$0] } }

    /// Whether an answer of the node may still come.
    private func isOpen(_ node: PeerID) -> Bool {
        live.contains(node) && !answered.contains(node) && !failed.contains(node)
    }

    private func needed(for listing: MountListing) -> [PeerID] {
        found.covers(listing.version) ? listing.active : listing.active + listing.idle
    }
}
