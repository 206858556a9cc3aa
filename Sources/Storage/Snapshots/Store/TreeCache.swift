internal import OCI
internal import Transfer

/// Merged trees in memory, by the ids of their chains; the oldest is dropped for the next.
struct TreeCache: Sendable {
    private static let treesMax = 64

    private var trees: [Digest: MergedTree] = [:]
    /// Oldest first.
    private var order: [Digest] = []

    subscript(chain: Digest) -> MergedTree? { trees[chain] }

    mutating func insert(_ tree: MergedTree, as chain: Digest) {
        guard trees.updateValue(tree, forKey: chain) == nil else { return }
        order.append(chain)
        if order.count > Self.treesMax { trees[order.removeFirst()] = nil }
    }
}
