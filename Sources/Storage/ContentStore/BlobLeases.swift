package import OCI
internal import Synchronization

/// Tracks the blobs that were accessed while a lease was open; they are protected from garbage collection.
struct BlobLeases {
    private var begun: UInt64 = 0
    private var open: Set<UInt64> = []
    /// The number of the newest lease at each blob's last access.
    private var touched: [Digest: UInt64] = [:]
    /// The blobs that are protected without a lease.
    var pinned: Set<Digest> = []

    mutating func begin() -> UInt64 {
        begun += 1
        open.insert(begun)
        return begun
    }

    mutating func end(_ number: UInt64) {
        open.remove(number)
        if open.isEmpty { touched = [:] }
    }

    mutating func touch(_ blob: Digest) {
        if !open.isEmpty { touched[blob] = begun }
    }

    var isEmpty: Bool { open.isEmpty }

    func isInUse(_ blob: Digest) -> Bool {
        if pinned.contains(blob) { return true }
        guard let touched = touched[blob] else { return false }
        return open.contains { $0 <= touched }
    }
}

/// Protects blobs from garbage collection.
///
/// Every blob accessed while the lease is open is kept until the lease ends or is deallocated.
package final class BlobLease: Sendable {
    private let store: ContentStore
    private let number: UInt64

    fileprivate init(_ store: ContentStore) {
        self.store = store
        number = store.leases.withLock { $0.begin() }
    }

    deinit { end() }

    /// Ends the lease; further calls have no effect.
    package func end() { store.leases.withLock { $0.end(number) } }
}

extension ContentStore {
    /// Opens a lease, during which no accessed blob is evicted.
    package func lease() -> BlobLease { BlobLease(self) }

    package func isInUse(_ blob: Digest) -> Bool { leases.withLock { $0.isInUse(blob) } }

    /// Replaces the set of blobs that are never evicted: those of the saved images that the node holds.
    package func setPinned(_ blobs: Set<Digest>) { leases.withLock { $0.pinned = blobs } }

    package func isPinned(_ blob: Digest) -> Bool { leases.withLock { $0.pinned.contains(blob) } }

    /// Whether any lease is open, such as for a build, or for a step or export of another node.
    package var hasLeases: Bool { leases.withLock { !$0.isEmpty } }

    /// Deletes a blob unless a lease or a pin protects it; returns whether it was deleted.
    package func evict(_ blob: Digest) throws(ContentStoreError) -> Bool {
        try leases.withLock { (leases) throws(ContentStoreError) in
            guard !leases.isInUse(blob) else { return false }
            try delete(blob)
            return true
        }
    }
}
