package import ClusterModel

/// The bytes of content that one piece of work transferred, or avoided transferring, by kind.
package struct TransferredBytes: Sendable, Hashable {
    /// From other nodes.
    package var pulled: Int64 = 0
    /// `pulled` by the node that served it, and the bytes from the cache bucket.
    package var served: [Holder: Int64] = [:]
    /// The part of `pulled` that arrived before the work waited for it.
    package var prefetched: Int64 = 0
    /// Not pulled, because other local layers had them.
    package var deduplicated: Int64 = 0
    /// Not pulled, because an interrupted pull or a prefetch had fetched them.
    package var resumed: Int64 = 0
    /// Not pulled, because nothing on this node reads them.
    package var leftOut: Int64 = 0
    /// From registries.
    package var registry: Int64 = 0

    package init() {}

    package static func + (left: TransferredBytes, right: TransferredBytes) -> TransferredBytes {
        var sum = left
        sum.pulled &+= right.pulled
        sum.served.merge(right.served) { $0 &+ $1 }
        sum.prefetched &+= right.prefetched
        sum.deduplicated &+= right.deduplicated
        sum.resumed &+= right.resumed
        sum.leftOut &+= right.leftOut
        sum.registry &+= right.registry
        return sum
    }
}
