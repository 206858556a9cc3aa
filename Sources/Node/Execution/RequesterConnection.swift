internal import ClusterModel
internal import Synchronization

/// Whether a peer was lost that asked for a run: the link to it broke before it said that it wants the run no more.
///
/// A build that moves to another home counts as lost too.
package final class RequesterConnection: Sendable {
    private let lost = Atomic(false)

    package var isLost: Bool { lost.load(ordering: .acquiring) }

    /// Begins with an asker that is there.
    package init() {}

    /// The asker is about to leave, and its build may come back by another node.
    package func lose() { lost.store(true, ordering: .releasing) }

    /// Does something on the peer's stream, and notes when the loss of the link ends it.
    func watching<Value>(_ body: () async throws -> Value) async throws -> Value {
        do {
            return try await body()
        } catch {
            if (error as? any PeerStreamFailure)?.isLinkLost == true { lose() }
            throw error
        }
    }
}
