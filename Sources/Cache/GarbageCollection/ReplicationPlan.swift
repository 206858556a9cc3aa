package import ClusterModel
package import OCI

/// Decides which nodes are asked to keep copies of some results, round by round, until each result has enough of them.
///
/// Nodes that are said to have a result come first: they only have to confirm it. Only a node's own answer counts.
package struct ReplicationPlan: Sendable {
    /// One result that needs copies.
    package struct Item: Sendable {
        /// Results with the same anchor go to the same nodes, so that the layers which they share move once.
        package var anchor: Digest
        /// Nodes whose digests have its key.
        package var hinted: [PeerID]

        /// Takes both as they are.
        package init(anchor: Digest, hinted: [PeerID]) {
            self.anchor = anchor
            self.hinted = hinted
        }
    }

    /// Nodes that may refuse one result before it is given up.
    private static let refusalsMax = 4

    /// For each result, the nodes that have said that they keep it.
    package private(set) var keepers: [[PeerID]]
    /// Nodes that are asked no more.
    package private(set) var failed: Set<PeerID> = []
    private var candidates: [ArraySlice<PeerID>]
    private let copies: Int

    /// Begins to look for `copies` keepers of each result among `takers`.
    package init(_ results: [Item], copies: Int, among targets: [PeerID]) {
        self.copies = copies
        keepers = results.map { _ in [] }
        candidates = results.map { result in
            let ranked = targets.map { (RendezvousHash.weight(of: $0, for: result.anchor), $0) }.sorted(by: >).map(\.1)
            let hinted = Set(result.hinted)
            return (ranked.filter(hinted.contains) + ranked.filter { !hinted.contains($0) })
                .prefix(copies + Self.refusalsMax)
        }
    }

    /// The next round: each node with the positions of the results that it is asked to keep.
    ///
    /// Empty when the plan is over. All answers of a round have to be there before the next one.
    package mutating func nextRound() -> [(target: PeerID, results: [Int])] {
        var round: [PeerID: [Int]] = [:]
        for index in keepers.indices {
            var missing = copies - keepers[index].count
            while missing > 0, let target = candidates[index].popFirst() {
                guard !failed.contains(target) else { continue }
                round[target, default: []].append(index)
                missing -= 1
            }
        }
        return round.sorted { $0.key < $1.key }.map { ($0.key, $0.value) }
    }

    /// Notes that a node keeps the result at that position.
    package mutating func markStored(_ index: Int, by target: PeerID) { keepers[index].append(target) }

    /// Notes that a node takes nothing more.
    package mutating func markFailed(on target: PeerID) { failed.insert(target) }
}

/// Which nodes keep a layer longest, of those that have it.
///
/// Each layer has an order of all nodes, which everybody computes alike. A node lets its copy go sooner only for the sake of a
/// node before it. So however late or wrong their news of each other is, the first one that has a layer keeps it as if it were
/// the only one.
package enum ReplicaRanking {
    /// Nodes that are asked for one layer; each of them that has it can remove it only later.
    private static let preferredHoldersMax = 2

    /// Those of `holders` before `own` in the order of `layer`, the first ones of all.
    ///
    /// A holder has all records that need the layer, as far as is known; each has to be asked. None is named unless
    /// there are `copies` of them: so many nodes keep the layer as if it were the only one.
    package static func keepers(
        of layer: Digest, among holders: Set<PeerID>, before own: PeerID, copies: Int = 1
    ) -> [PeerID] {
        let rank = { (peer: PeerID) in (RendezvousHash.weight(of: peer, for: layer), peer) }
        let before = holders.filter { rank($0) > rank(own) }.sorted { rank($0) > rank($1) }
        return before.count < copies ? [] : Array(before.prefix(preferredHoldersMax))
    }
}
