package import ClusterModel
internal import Synchronization

/// Records the secrets and private sources to which one run of an operation has had access.
///
/// It also records the builds whose data the run has read, which reach it in the same ways.
package final class SecretUse: Sendable {
    private let inputs: AccessMark
    private let state = Mutex(AccessMark())
    private let inputProducers: ProducerSet
    private let mountProducers: Mutex<ProducerSet> = Mutex(ProducerSet())

    /// `inputs` is the mark of all that the operation has from its start, and `producers` are the builds that made it.
    package init(inputs: AccessMark = AccessMark(), producers: ProducerSet = ProducerSet()) {
        self.inputs = inputs
        inputProducers = producers
    }

    /// The builds that have written to its cache mounts.
    package var receivedProducers: ProducerSet { mountProducers.withLock { $0 } }

    /// The builds from which its writes may derive.
    package var producers: ProducerSet { ProducerSet(inputProducers.entries + receivedProducers.entries) }

    package func receive(producers: ProducerSet) { mountProducers.withLock { $0.formUnion(producers) } }

    /// The mark of what it could read besides its inputs, such as the files in its cache mounts.
    ///
    /// No cache key covers that, so the result carries this mark.
    package var received: AccessMark { state.withLock { $0 } }

    /// The mark of what it may write.
    package var mark: AccessMark { inputs.union(received) }

    package func receive(_ mark: AccessMark) { state.withLock { $0.formUnion(mark) } }
}
