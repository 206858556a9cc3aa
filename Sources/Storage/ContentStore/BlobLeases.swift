package import OCI
internal import Synchronization
package import Tasks

/// Tracks the blobs that were accessed while a lease was open; they are protected from garbage collection.
///
/// A lease covers only the accesses of its own cache scope, or a build that never ends would pin everybody's blobs.
struct BlobLeases {
    private struct Scope {
        var open: Set<UInt64> = []
        /// The number of the newest lease at each blob's last access.
        var touched: [Digest: UInt64] = [:]
    }

    private var begun: UInt64 = 0
    /// The scopes with open leases, by their paths.
    private var scopes: [String: Scope] = [:]
    /// The blobs that are protected without a lease.
    var pinned: Set<Digest> = []

    mutating func begin(in scope: String) -> UInt64 {
        begun += 1
        scopes[scope, default: Scope()].open.insert(begun)
        return begun
    }

    mutating func end(_ number: UInt64, in scope: String) {
        guard scopes[scope]?.open.remove(number) != nil else { return }
        guard let oldest = scopes[scope]?.open.min() else {
            scopes[scope] = nil
            return
        }
        // A busy scope always has an open lease, so the accesses that none covers any longer are removed here.
        guard number < oldest, let touched = scopes[scope]?.touched else { return }
        scopes[scope]?.touched = touched.filter { $0.value >= oldest }
    }

    /// The number of accesses that are remembered.
    var touchedCount: Int { scopes.values.reduce(0) { $0 + $1.touched.count } }

    mutating func touch(_ blob: Digest, in scope: String) { scopes[scope]?.touched[blob] = begun }

    var isEmpty: Bool { scopes.isEmpty }

    func isInUse(_ blob: Digest) -> Bool {
        pinned.contains(blob)
            || scopes.values.contains { scope in
                scope.touched[blob].map { touched in scope.open.contains { $0 <= touched } } ?? false
            }
    }
}

/// Protects blobs from garbage collection.
///
/// Every blob that its cache scope accesses while the lease is open is kept until the lease ends or is deallocated.
package final class BlobLease: Sendable {
    private let store: ContentStore
    private let scope: String
    private let number: UInt64

    fileprivate init(_ store: ContentStore, scope: String) {
        self.store = store
        self.scope = scope
        number = store.leases.withLock { $0.begin(in: scope) }
    }

    deinit { end() }

    /// Ends the lease; further calls have no effect.
    package func end() { store.leases.withLock { $0.end(number, in: scope) } }
}

extension ContentStore {
    /// Opens a lease, during which no blob is evicted that the work of an account accesses; by default the current one.
    package func lease(for account: (any DiskAccount)? = DiskWrite.account) -> BlobLease {
        BlobLease(self, scope: account?.scopePath ?? "")
    }

    /// Runs `body` with an account and a lease.
    package func charging<Value>(
        _ account: (any DiskAccount)?, _ body: () async throws -> Value
    ) async rethrows -> Value {
        let lease = lease(for: account)
        defer { lease.end() }
        return try await DiskWrite.charging(account, body)
    }

    package func isInUse(_ blob: Digest) -> Bool { leases.withLock { $0.isInUse(blob) } }

    /// Replaces the set of blobs that are never evicted: those of the saved images that the node holds.
    package func setPinned(_ blobs: Set<Digest>) { leases.withLock { $0.pinned = blobs } }

    package func isPinned(_ blob: Digest) -> Bool { leases.withLock { $0.pinned.contains(blob) } }

    /// Whether any lease is open, such as for a build.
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
