internal import Interfaces
internal import Synchronization

/// Ends the steps that a draining node runs for other homes, which place them anew.
package final class Evictions: Sendable {
    /// The node has ended the step; that is no fault of either.
    struct Evicted: Error {}

    private let coming = Mutex(Promise<Evicted>())

    /// Ends the steps that are here now.
    package func evict() { coming.withLock { exchange(&$0, with: Promise()) }.fulfil(Evicted()) }

    /// Waits for the next eviction; throws `CancellationError`.
    func next() async throws -> Evicted { try await coming.withLock { $0 }.value }
}
