package import Ports
internal import Synchronization
package import Telemetry

/// Counts of a node since its start.
package final class RuntimeCounters: Sendable {
    /// The counts that only metrics show.
    package let meters = Meters()
    private let values = Mutex(NodeCounters())

    /// Counts on; a counter that is full begins at 0 again.
    package func add(_ counter: any WritableKeyPath<NodeCounters, UInt64> & Sendable, _ amount: UInt64) {
        values.withLock { $0[keyPath: counter] &+= amount }
    }

    package var current: NodeCounters { values.withLock { $0 } }
}
