internal import ClusterModel
package import DashboardModel
package import Interfaces
internal import Synchronization
package import Telemetry

/// Counts of a node since its start.
package final class RuntimeCounters: Sendable {
    /// The counts that only metrics show.
    package let meters = Meters()
    private let values = Mutex(NodeCounters())
    private let recent = Mutex(RecentPulls())

    /// The last bytes that came from other nodes.
    package var pulls: RecentPulls { recent.withLock { $0 } }

    /// Counts bytes of content that have come from a peer.
    func add(pulled bytes: Int64, from peer: PeerID) {
        add(\.layerBytesPulled, UInt64(max(0, bytes)))
        recent.withLock { $0.add(bytes, from: peer, at: UnixTime.now()) }
    }

    /// Counts on; a counter that is full begins at 0 again.
    package func add(_ counter: any WritableKeyPath<NodeCounters, UInt64> & Sendable, _ amount: UInt64) {
        values.withLock { $0[keyPath: counter] &+= amount }
    }

    package var current: NodeCounters { values.withLock { $0 } }
}
