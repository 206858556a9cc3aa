package import ClusterModel
internal import Synchronization

/// Records the secrets and private sources to which one run of an operation has had access.
package final class SecretUse: Sendable {
    private let inputs: AccessMark
    private let state = Mutex(AccessMark())

    /// `inputs` is the mark of all that the operation has from its start.
    package init(inputs: AccessMark = AccessMark()) { self.inputs = inputs }

    /// The mark of what it could read besides its inputs, such as the files in its cache mounts.
    ///
    /// No cache key covers that, so the result carries this mark.
    package var received: AccessMark { state.withLock { $0 } }

    /// The mark of what it may write.
    package var mark: AccessMark { inputs.union(received) }

    package func receive(_ mark: AccessMark) { state.withLock { $0.formUnion(mark) } }
}
