internal import Cluster
internal import ClusterCache
package import ClusterModel
internal import Interfaces
package import OCI
internal import Snapshots
package import Solver
internal import Tasks
internal import Transfer

/// Computes the content digest of the files that an operation reads.
///
/// This happens on a node that holds the layers, so no layer is transferred.
package struct ContentDigests: Sendable {
    let snapshots: SnapshotStore
    let integrity: StoreIntegrity
    let dialer: any PeerDialer

    func digest(_ tree: Assignment.Input, _ selections: [ContentSelection]) async throws -> Digest {
        if tree.chain.layers.allSatisfy({ snapshots.contains($0.id) }) {
            // After a corrupt manifest was quarantined, another holder is asked.
            do { return try await digest(ofLocal: tree.chain, selections) } catch is CorruptDataError {}
        }
        var last: any Error = LayersUnavailable(layer: tree.chain.id, holdersTried: 0)
        for holder in tree.holders where dialer.isLive(holder) && holder != dialer.selfID {
            do {
                return try await PeerClient(dialer: dialer).content(
                    tree.chain, selections, scopePath: DiskWrite.account?.scopePath ?? "", at: holder)
            } catch let failure as VertexFailure {
                // An error of the content, such as a missing path.
                throw failure
            } catch {
                try Task.checkCancellation()
                last = LayersUnavailable(layer: tree.chain.id, holdersTried: 1)
            }
        }
        throw last
    }

    /// Computes the digest for a snapshot whose layers are on this node, at the cost of the current account.
    package func digest(ofLocal chain: LayerChain, _ selections: [ContentSelection]) async throws -> Digest {
        try await integrity.checking { try await Computation.run { try digest(chain, selections) } }
    }

    func digest(_ chain: LayerChain, _ selections: [ContentSelection]) throws -> Digest {
        do {
            return try snapshots.tree(of: chain).contentDigest(of: selections.map(ContentSelector.init))
        } catch TreeError.notFound(let path) where chain.layers.isEmpty {
            // Clients expect a different message for an image without layers than for a missing path.
            throw VertexFailure("\(path): no such file or directory")
        }
    }
}
