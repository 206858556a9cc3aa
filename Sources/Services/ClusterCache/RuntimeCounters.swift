internal import Cluster
internal import ClusterModel
package import DashboardModel
package import Interfaces
internal import Synchronization
internal import Tasks
package import Telemetry

/// The counters of a node since its start.
package final class RuntimeCounters: Sendable {
    /// The counters that only appear in metrics.
    package let meters = MetricCounters()
    package let scopes = ScopeUsageCounters()
    private let values = Mutex(NodeCounters())
    private let recent = Mutex(RecentPulls())

    package init() {}

    /// The most recent transfers from other nodes.
    package var pulls: RecentPulls { recent.withLock { $0 } }

    /// Counts content bytes received from a peer; the bucket has counters of its own.
    func add(pulled bytes: Int64, from peer: PeerID) {
        add(\.layerBytesPulled, UInt64(max(0, bytes)))
        recent.withLock { $0.add(bytes, from: peer, at: UnixTime.now()) }
    }

    /// Increments a counter, which wraps around on overflow.
    package func add(_ counter: any WritableKeyPath<NodeCounters, UInt64> & Sendable, _ amount: UInt64) {
        values.withLock { $0[keyPath: counter] &+= amount }
    }

    package var current: NodeCounters { values.withLock { $0 } }
}

/// Counts the bytes transferred for one piece of work, such as a step or an export.
///
/// It is task-local, so all code that the work calls adds to it.
package final class TransferStats: Sendable {
    @TaskLocal package static var current: TransferStats?

    private let bytes = Mutex(TransferredBytes())

    package init() {}

    package var value: TransferredBytes { bytes.withLock { $0 } }

    func add(_ kind: any WritableKeyPath<TransferredBytes, Int64> & Sendable, _ amount: Int64) {
        bytes.withLock { $0[keyPath: kind] &+= amount }
    }

    func add(pulled amount: Int64, from holder: Holder) {
        bytes.withLock {
            if holder != .bucket { $0.pulled &+= amount }
            $0.served[holder, default: 0] &+= amount
        }
    }

    package func add(_ moved: TransferredBytes) { bytes.withLock { $0 = $0 + moved } }

    /// Runs `body`, and returns its value and the bytes that it transferred.
    package static func counting<T>(_ body: () async throws -> T) async rethrows -> (T, TransferredBytes) {
        let tally = TransferStats()
        let value = try await $current.withValue(tally) { try await body() }
        return (value, tally.value)
    }
}
