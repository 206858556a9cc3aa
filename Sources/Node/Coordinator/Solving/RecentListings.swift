internal import ClusterModel
internal import OCI
internal import Snapshots
internal import Synchronization
internal import Transfer

/// Keeps the listings of sources for the next builds, which mostly read the same ones.
final class RecentListings: Sendable {
    private struct Key: Hashable {
        /// A build's duration must not show what another scope has read.
        let scope: CacheScope
        let chain: Digest
        let selections: [ContentSelection]
        let bytesMax: Int
    }

    private static let bytesMax: Int = 4 << 20
    /// The memory of an entry without its listing.
    private static let entryBytes: Int = 512

    private let listings: Mutex<BoundedCache<Key, ContentListing>> = Mutex(BoundedCache(capacity: bytesMax))

    /// Returns the `ContentListing` of a chain of local layers.
    func listing(
        of selections: [ContentSelection], in chain: LayerChain, for scope: CacheScope, bytesMax: Int,
        _ snapshots: SnapshotStore
    ) -> ContentListing? {
        let key: Key = Key(scope: scope, chain: chain.id, selections: selections, bytesMax: bytesMax)
        if let known = listings.withLock({ $0[key] }) { return known }
        guard let tree = try? snapshots.tree(of: chain),
            let listing = ContentListing(of: tree, selections, bytesMax: bytesMax)
        else { return nil }
        let patternBytes: Int = selections.flatMap {
            [$0.path] + $0.includePatterns + $0.excludePatterns + $0.requiredPaths
        }
        .reduce(0) { $0 + $1.utf8.count + 16 }
        listings.withLock { $0.insert(listing, for: key, cost: listing.bytes.count + patternBytes + Self.entryBytes) }
        return listing
    }
}
