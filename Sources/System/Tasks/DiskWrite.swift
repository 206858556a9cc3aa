internal import Synchronization

/// The share of a node's disk that the work of one cache scope is charged to.
package protocol DiskAccount: Sendable {
    /// The path of the scope; empty for the root.
    var scopePath: String { get }
    /// Whether the scope runs the code of strangers.
    var isUntrusted: Bool { get }
    /// The group of untrusted scopes that it belongs to, as in `Account.tenant`; nil if it is trusted.
    var untrustedTenant: String? { get }
    /// The lowest of its limits; nil if it has none.
    var limit: DiskShareError? { get }
    /// Counts bytes of a running write, unless they exceed a limit.
    func charge(_ bytes: Int64) throws(DiskShareError)
    /// Returns bytes that `charge` has counted.
    func release(_ bytes: Int64)
    /// Records that the scope has stored a blob or a layer at `path`.
    func stored(_ path: String, bytes: Int64)
    /// Records that the scope needs an existing blob or layer, which another scope may have stored.
    func used(_ path: String)
    /// Waits for a scan of the disk if the scope may be at a limit, because its builds may have released data.
    func refresh() async
}

extension Optional where Wrapped == any DiskAccount {
    /// No account: the node's own work, or data that a scope has been charged for in another form.
    package static var node: Self { nil }
    /// The account of the cache scope for which the current task works.
    package static var current: Self { DiskWrite.account }
}

/// A limit on what a cache scope uses of a node's disk at a time, and the error of work that exceeds it.
package struct DiskShareError: Error, Hashable, CustomStringConvertible {
    package let limitBytes: Int64
    package let description: String

    package init(limitBytes: Int64, description: String) {
        self.limitBytes = limitBytes
        self.description = description
    }
}

/// The bytes of one unfinished download, archive or step, which count toward an account.
package final class DiskWrite: Sendable {
    /// The account of the current work; nil for the node's own work.
    ///
    /// It decides the priority of threads, the leases of blobs and the limits of a GC. The layer store never reads it, and
    /// gets the account as an argument. `BlockingThread` passes it on. Work that outlives its caller must clear it, as `TaskRegistry` does.
    @TaskLocal package static var account: (any DiskAccount)?

    private static let trustedWork = Mutex<(running: Int, lastEnd: ContinuousClock.Instant?)>((0, nil))
    /// The free bytes of the disk when each running untrusted container was last measured.
    private static let freeWhenMeasured = Mutex<[ObjectIdentifier: Int64]>([:])

    package let account: (any DiskAccount)?
    private let bytes = Mutex<Int64>(0)

    package init(chargedTo account: (any DiskAccount)?) { self.account = account }

    deinit {
        end()
        if isUntrusted { Self.freeWhenMeasured.withLock { [id = ObjectIdentifier(self)] in $0[id] = nil } }
    }

    /// Whether it counts toward an untrusted scope.
    package var isUntrusted: Bool { account?.isUntrusted == true }

    /// Runs `body` with an account.
    package static func charging<Value>(
        _ account: (any DiskAccount)?, _ body: () async throws -> Value
    ) async rethrows -> Value {
        if account?.scopePath != Self.account?.scopePath { await account?.refresh() }
        let isTrusted = account?.isUntrusted == false
        if isTrusted { trustedWork.withLock { $0.running += 1 } }
        defer { if isTrusted { trustedWork.withLock { $0 = ($0.running - 1, .now) } } }
        return try await $account.withValue(account) { try await body() }
    }

    /// Whether this process works for a trusted account, or has done so within `period`.
    package static func hasTrustedWork(within period: Duration) -> Bool {
        trustedWork.withLock { $0.running > 0 || $0.lastEnd.map { .now - $0 < period } == true }
    }

    /// Returns the most that untrusted containers may have written since they were measured, if `free` bytes are left.
    package static func unmeasuredUntrustedBytes(whenFree free: Int64) -> Int64 {
        max(0, (freeWhenMeasured.withLock { $0.values.max() } ?? 0) - free)
    }

    /// Records the free space at the start or at a measurement of a container, which writes before it is charged.
    package func noteFreeSpace(_ free: Int64) {
        if isUntrusted { Self.freeWhenMeasured.withLock { $0[ObjectIdentifier(self)] = free } }
    }

    /// Throws unless the current account has room for `bytes`.
    package static func requireRoom(for bytes: Int64) throws(DiskShareError) {
        try account?.charge(bytes)
        account?.release(bytes)
    }

    /// Counts `count` more bytes before they are written.
    package func add(_ count: Int64) throws(DiskShareError) {
        guard let account else { return }
        try account.charge(count)
        bytes.withLock { $0 += count }
    }

    /// Replaces the count with a measurement.
    ///
    /// If that exceeds a limit, the earlier count stays, because the bytes are on the disk until their writer deletes them.
    package func measure(_ total: Int64) throws(DiskShareError) {
        let before = bytes.withLock { count in exchange(&count, with: min(count, total)) }
        if before > total { account?.release(before - total) }
        try add(max(0, total - before))
    }

    /// Returns the bytes to the account, once they are stored or deleted.
    package func end() {
        let count = bytes.withLock { exchange(&$0, with: 0) }
        if count > 0 { account?.release(count) }
    }
}
