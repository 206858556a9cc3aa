package import OCI
internal import Synchronization

/// Which blobs the work that goes on has touched: it may come back to them.
struct BlobLeases {
    private var begun: UInt64 = 0
    private var open: Set<UInt64> = []
    /// How much work had begun when somebody touched the blob last.
    private var touched: [Digest: UInt64] = [:]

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
        guard let touched = touched[blob] else { return false }
        return open.contains { $0 <= touched }
    }
}

/// Work that reads and writes blobs: what it touches stays until it ends, or until nobody refers to it any more.
package final class BlobLease: Sendable {
    private let store: ContentStore
    private let number: UInt64

    fileprivate init(_ store: ContentStore) {
        self.store = store
        number = store.withLeases { $0.begin() }
    }

    deinit { end() }

    /// Ends the work; harmless when it has ended.
    package func end() { store.withLeases { $0.end(number) } }
}

extension ContentStore {
    /// Begins work during which no blob that is touched is collected.
    package func lease() -> BlobLease { BlobLease(self) }

    package func isInUse(_ blob: Digest) -> Bool { withLeases { $0.isInUse(blob) } }

    /// Whether any work goes on that may touch blobs: a build, or a step or an export for another node.
    package var hasLeases: Bool { withLeases { !$0.isEmpty } }

    /// Deletes a blob unless work that goes on has touched it; returns whether it is gone.
    package func evict(_ blob: Digest) throws(ContentStoreError) -> Bool {
        try withLeases { (leases) throws(ContentStoreError) in
            guard !leases.isInUse(blob) else { return false }
            try delete(blob)
            return true
        }
    }
}
