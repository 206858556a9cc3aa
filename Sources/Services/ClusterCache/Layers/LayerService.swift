package import Cluster
internal import ClusterModel
internal import Interfaces
internal import LayerTransfer
internal import OCI
package import Snapshots
internal import SwiftProtobuf
internal import Transfer

extension PeerService {
    /// Sends a layer.
    package static let layer = Self(
        "layer", priority: .pull, queuePolicy: .keepalive(TransferMessage.waiting.encoded()))
}

/// Sends layers to the `LayerFetcher` of peers.
package struct LayerService: NodeComponent {
    /// The timeout for the request that opens a pull.
    ///
    /// Until it arrives, the stream occupies one of the transfer slots.
    private static let requestTimeout = Duration.seconds(10)

    private let snapshots: SnapshotStore
    private let integrity: StoreIntegrity
    private let counters: RuntimeCounters

    package init(snapshots: SnapshotStore, integrity: StoreIntegrity, counters: RuntimeCounters) {
        self.snapshots = snapshots
        self.integrity = integrity
        self.counters = counters
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(.layer) { stream, _ in try await serve(stream) }
    }

    private func serve(_ stream: any PeerStream) async throws {
        let request = try await stream.receive(Peerbuild_Peer_V1_PullRequest.self, timeout: Self.requestTimeout)
        let id = try PeerMessage.digest(request.digest)
        guard snapshots.contains(id) else { return stream.reset() }
        try await LayerServer(of: snapshots).serve(id, on: stream) {
            counters.add(\.layerBytesServed, UInt64($0))
        } onReadFailure: {
            _ = try? await integrity.verify([id])
        }
    }
}
