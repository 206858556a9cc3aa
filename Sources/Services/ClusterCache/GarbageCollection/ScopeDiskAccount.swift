package import Authorization
internal import ClusterModel
package import Files
internal import GarbageCollection
internal import GoFormats
internal import Synchronization
internal import Tasks

/// Charges a scope's writes to the node's `DiskLedger`, and marks the blobs and layers that the scope has stored.
struct ScopeDiskAccount: DiskAccount {
    let owner: DiskOwner
    let untrustedTenant: String?
    /// The limits without loans.
    let shares: DiskLedger.Limits
    let borrower: DiskOwner?
    let collector: GarbageCollector

    private var limits: DiskLedger.Limits {
        shares.isEmpty ? [:] : collector.ledger.withLock { $0.current(shares, of: borrower) }
    }

    var scopePath: String { owner.scope.path }
    var isUntrusted: Bool { owner.isUntrusted }

    var limit: DiskShareError? {
        limits.min { ($0.value, $1.key.scope) < ($1.value, $0.key.scope) }.map { error(of: $0.key) }
    }

    private func error(of limited: DiskOwner) -> DiskShareError {
        let bytes = limits[limited] ?? 0
        return DiskShareError(
            limitBytes: bytes,
            description: "disk share exceeded: \(limited) may use \(ByteSize.format(bytes)) of the node's disk at a "
                + "time; write less, wait for other builds to end, or have an administrator raise max-used-space in "
                + "the [scope] table")
    }

    func charge(_ bytes: Int64) throws(DiskShareError) {
        guard !shares.isEmpty else { return }
        let limited = collector.ledger.withLock { ledger in
            ledger.lend(to: borrower, shares)
            return ledger.charge(bytes, ledger.current(shares, of: borrower))
        }
        if let limited { throw error(of: limited) }
    }

    func release(_ bytes: Int64) {
        if !shares.isEmpty { collector.ledger.withLock { $0.release(bytes, shares) } }
    }

    func stored(_ path: String, bytes: Int64) {
        guard owner != .root else { return used(path) }
        PersistentDirectory(path: path).setOwner(owner)
        collector.ledger.withLock { ledger in
            ledger.lend(to: borrower, shares)
            // A scan is due beyond the share, so that the loan can be recalled.
            ledger.store(bytes, shares)
        }
    }

    func used(_ path: String) {
        let entry = PersistentDirectory(path: path)
        // An untrusted scope must not move another scope's data to a different share.
        guard let known = entry.owner, known.isUntrusted || !owner.isUntrusted else { return }
        let shared = known.isUntrusted == owner.isUntrusted ? known.sharing(with: owner) : owner
        if shared != known { entry.setOwner(shared) }
    }

    func refresh() async {
        let limits = limits
        if collector.ledger.withLock({ $0.isUncertain(limits) }) { await collector.scan(for: limits) }
    }
}

/// The owner of a blob or a layer, stored like the scope of a directory.
extension PersistentDirectory {
    /// Follows the scope's path if only untrusted scopes need the data.
    private static let untrustedSuffix = "*"

    /// Nil if the root scope or the node itself has stored it.
    package var owner: DiskOwner? {
        let text = scopePath
        guard !text.isEmpty else { return nil }
        let isUntrusted = text.hasSuffix(Self.untrustedSuffix)
        return DiskOwner(CacheScope(isUntrusted ? String(text.dropLast()) : text) ?? .root, isUntrusted: isUntrusted)
    }

    fileprivate func setOwner(_ owner: DiskOwner) {
        setScope(path: owner.scope.description + (owner.isUntrusted ? Self.untrustedSuffix : ""))
    }
}
