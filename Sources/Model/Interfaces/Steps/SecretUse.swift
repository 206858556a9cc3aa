internal import Synchronization

/// Records whether an operation had access to a secret, an SSH agent or anything that was made with one.
///
/// The result of such an operation is readable only in its own cache scope.
package final class SecretUse: Sendable {
    private let state: Atomic<Bool>

    package init(isMarked: Bool = false) { state = Atomic(isMarked) }

    package var isMarked: Bool { state.load(ordering: .acquiring) }

    package func mark() { state.store(true, ordering: .releasing) }
}
