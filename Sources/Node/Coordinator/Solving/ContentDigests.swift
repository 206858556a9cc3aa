internal import Cluster
internal import ClusterCache
package import ClusterModel
package import OCI
internal import Snapshots
package import Solver
internal import Transfer

/// Digests what an op reads of a tree: here when the layers are here, else where they are.
///
/// Layers never move for it.
package struct ContentDigests: Sendable {
    let snapshots: SnapshotStore
    let integrity: StoreIntegrity
    let dialer: any PeerDialer

    func digest(_ tree: Assignment.Input, _ selections: [ContentSelection]) async throws -> Digest {
        if tree.chain.layers.allSatisfy({ snapshots.contains($0.id) }) {
            // After a damaged manifest was quarantined, the tree is like one that is elsewhere.
            do { return try await integrity.checking { try digest(tree.chain, selections) } } catch is CorruptDataError {}
        }
        var last: any Error = LayersUnavailable(layer: tree.chain.id, holdersTried: 0)
        for holder in tree.holders where dialer.isLive(holder) && holder != dialer.selfID {
            do {
                return try await PeerClient(dialer: dialer).content(tree.chain, selections, at: holder)
            } catch let failure as VertexFailure {
                // The holder's answer: the path does not exist, for example.
                throw failure
            } catch {
                try Task.checkCancellation()
                last = LayersUnavailable(layer: tree.chain.id, holdersTried: 1)
            }
        }
        throw last
    }

    /// Digests a tree whose layers are on this node.
    package func digest(_ chain: LayerChain, _ selections: [ContentSelection]) throws -> Digest {
        do {
            return try snapshots.tree(of: chain).contentDigest(of: selections.map(ContentSelector.init))
        } catch TreeError.notFound(let path) where chain.layers.isEmpty {
            // Clients know other words for an image without layers than for a path that a tree lacks.
            throw VertexFailure("\(path): no such file or directory")
        }
    }
}
