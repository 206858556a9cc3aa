package import ClusterModel
package import OCI

/// Chooses the nodes that are asked to store replicas, round by round, until each result has enough.
///
/// Nodes whose digests list a result come first, because they only need to confirm it. A replica counts only after the
/// node has confirmed it.
package struct ReplicationPlan: Sendable {
    /// A result that needs replicas.
    package struct Item: Sendable {
        /// Results with the same anchor go to the same nodes, so that their shared layers are transferred once.
        package var anchor: Digest
        /// The nodes whose digests contain the result's key.
        package var hinted: [PeerID]

        package init(anchor: Digest, hinted: [PeerID]) {
            self.anchor = anchor
            self.hinted = hinted
        }
    }

    /// The number of nodes that may refuse a result before the plan gives up on it.
    private static let refusalsMax = 4

    /// The nodes that have confirmed a replica of each result.
    package private(set) var confirmedBy: [[PeerID]]
    /// The nodes that receive no more offers.
    package private(set) var failed: Set<PeerID> = []
    private var candidates: [ArraySlice<PeerID>]
    private let copies: Int

    /// Creates a plan for `copies` replicas of each result.
    ///
    /// The zones without one of `holders` come first, even before the nodes that list a result.
    package init(_ results: [Item], copies: Int, placement: ReplicaPlacement, apartFrom holders: [PeerID] = []) {
        self.copies = copies
        confirmedBy = results.map { _ in [] }
        candidates = results.map { result in
            let (hinted, limit) = (Set(result.hinted), copies + Self.refusalsMax)
            return ArraySlice(
                placement.targets(for: result.anchor, apartFrom: holders, limit: limit) { hinted.contains($0) ? 1 : 0 })
        }
    }

    /// Returns the next round: each target with the indices of the results to offer it.
    ///
    /// The round is empty when the plan is complete. All responses of a round must be recorded before the next one.
    package mutating func nextRound() -> [(target: PeerID, results: [Int])] {
        var round: [PeerID: [Int]] = [:]
        for index in confirmedBy.indices {
            var missing = copies - confirmedBy[index].count
            while missing > 0, let target = candidates[index].popFirst() {
                guard !failed.contains(target) else { continue }
                round[target, default: []].append(index)
                missing -= 1
            }
        }
        return round.sorted { $0.key < $1.key }.map { ($0.key, $0.value) }
    }

    /// Records that a node stores the result at `index`.
    package mutating func markStored(_ index: Int, by target: PeerID) { confirmedBy[index].append(target) }

    /// Records that a node accepts no more replicas.
    package mutating func markFailed(on target: PeerID) { failed.insert(target) }
}

/// Ranks the holders of a layer, to decide which of them keep it longest.
///
/// All nodes compute the same order of nodes for each layer. A node evicts its replica early only because of a node
/// that ranks before it. So the highest-ranked holder treats the layer as the only replica, however stale or wrong the
/// nodes' digests are.
package enum ReplicaRanking {
    /// The number of nodes that are asked for a lease on one layer.
    ///
    /// Each lease delays that node's own eviction.
    private static let preferredHoldersMax = 2

    /// Returns the highest-ranked `holders` that rank before `own` for `layer`.
    ///
    /// A holder is believed to have all records that need the layer, and must still confirm that. The result is empty
    /// unless at least `copies` holders rank before `own`, so that many nodes treat the layer as the only replica.
    package static func keepers(
        of layer: Digest, among holders: Set<PeerID>, before own: PeerID, copies: Int = 1
    ) -> [PeerID] {
        let rank = { (peer: PeerID) in (RendezvousHash.weight(of: peer, for: layer), peer) }
        let before = holders.filter { rank($0) > rank(own) }.sorted { rank($0) > rank($1) }
        return before.count < copies ? [] : Array(before.prefix(preferredHoldersMax))
    }
}
