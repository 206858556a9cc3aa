package import Cluster
package import ClusterCache
internal import ClusterModel
internal import Foundation
internal import Interfaces
internal import OCI
internal import Snapshots
internal import Solver
internal import SwiftProtobuf
internal import Tasks
internal import Transfer

extension PeerService {
    /// Computes the content digest of a part of a snapshot.
    package static let content = Self("content")
}

/// Computes the content digest of the files that an operation reads.
///
/// This happens on a node that holds the layers, so no layer is transferred.
package struct ContentDigests: NodeComponent {
    let fetcher: LayerFetcher
    let disk: GarbageCollector
    let dialer: any PeerDialer
    var snapshots: SnapshotStore { fetcher.snapshots }

    package init(fetcher: LayerFetcher, disk: GarbageCollector, dialer: any PeerDialer) {
        self.disk = disk
        self.dialer = dialer
        self.fetcher = fetcher
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(unary: .content) { request, _ in try await serve(request) }
    }

    private func serve(_ request: Peerbuild_Peer_V1_ContentRequest) async throws -> Peerbuild_Peer_V1_ContentResponse {
        let selections = request.selections.map(PeerMessage.selection)
        var response = Peerbuild_Peer_V1_ContentResponse()
        let chain = try PeerMessage.chain(request.chain) ?? .scratch
        let account = disk.account(of: try PeerMessage.scope(request.scope), isLimited: false)
        do {
            let digest = try await DiskWrite.charging(account) {
                try await self.digest(ofLocal: chain, selections)
            }
            response.digest = Data(digest.bytes)
        } catch let error where error is SnapshotError || error is CorruptDataError || error is CancellationError {
            // This node lacks the snapshot, so the requester tries another holder.
            throw error
        } catch {
            response.error = "\(error)"
        }
        return response
    }

    func digest(_ tree: Assignment.Input, _ selections: [ContentSelection]) async throws -> Digest {
        if tree.chain.layers.allSatisfy({ snapshots.contains($0.id) }) {
            // After a corrupt manifest was quarantined, another holder is asked.
            do { return try await digest(ofLocal: tree.chain, selections) } catch is CorruptDataError {}
        }
        var last: any Error = LayersUnavailable(layer: tree.chain.id, holdersTried: 0)
        for holder in tree.holders.nodes where dialer.isLive(holder) && holder != dialer.selfID {
            do {
                return try await digest(tree.chain, selections, at: holder)
            } catch let failure as VertexFailure {
                // An error of the content, such as a missing path.
                throw failure
            } catch {
                try Task.checkCancellation()
                last = LayersUnavailable(layer: tree.chain.id, holdersTried: 1)
            }
        }
        guard tree.holders.contains(.bucket) else { throw last }
        let manifests = try await fetcher.manifests(of: tree)
        return try await Computation.run {
            try MergedTree(layers: manifests).contentDigest(of: selections)
        }
    }

    /// Computes the digest for a snapshot whose layers are on this node, at the cost of the current account.
    func digest(ofLocal chain: LayerChain, _ selections: [ContentSelection]) async throws -> Digest {
        try await fetcher.integrity.checking { try await Computation.run { try digest(chain, selections) } }
    }

    func digest(_ chain: LayerChain, _ selections: [ContentSelection]) throws -> Digest {
        do {
            return try snapshots.tree(of: chain).contentDigest(of: selections)
        } catch TreeError.notFound(let path) where chain.layers.isEmpty {
            // Clients expect a different message for an image without layers than for a missing path.
            throw VertexFailure("\(path): no such file or directory")
        }
    }

    /// Returns the content digest of `selections` in a snapshot that the peer holds.
    private func digest(_ chain: LayerChain, _ selections: [ContentSelection], at peer: PeerID) async throws -> Digest {
        let request = Peerbuild_Peer_V1_ContentRequest.with {
            $0.chain = PeerMessage.chain(chain)
            $0.selections = selections.map(PeerMessage.selection)
            $0.scope = DiskWrite.account?.scopePath ?? ""
        }
        let answer: Peerbuild_Peer_V1_ContentResponse = try await dialer.call(
            .content, at: peer, request, timeout: PeerClient.contentTimeout)
        guard answer.error.isEmpty else { throw VertexFailure(answer.error) }
        return try PeerMessage.digest(answer.digest)
    }
}
