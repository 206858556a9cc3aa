package import CacheMap
package import OCI
internal import Synchronization

/// Records when stored data was last verified, and which steps have read a layer since then.
///
/// Its tables are part of the record store's database. Most writes are not synced: they share the write-ahead log with
/// the records, so the synced commit of a step's record also makes the step's reads durable.
package struct VerificationLog: Sendable {
    /// The maximum number of recorded reads; the oldest are dropped.
    ///
    /// Only a node without scrubbing reaches it.
    private static let readsMax: Int64 = 1_000_000
    private static let schema = [
        """
        CREATE TABLE IF NOT EXISTS unverified_reads (
            sequence INTEGER PRIMARY KEY AUTOINCREMENT, layer BLOB NOT NULL, key BLOB NOT NULL, UNIQUE (layer, key))
        """,
        "CREATE TABLE IF NOT EXISTS verifications (digest BLOB PRIMARY KEY, time INTEGER NOT NULL) WITHOUT ROWID",
        "CREATE TABLE IF NOT EXISTS pending_revocations (key BLOB PRIMARY KEY) WITHOUT ROWID",
    ]

    private let store: RecordStore

    /// Opens the log in `store`, and creates its tables if they do not exist.
    package init(in store: RecordStore) throws(RecordStoreError) {
        self.store = store
        try write(Self.schema.map { ($0, []) })
    }

    // MARK: Reads

    /// Records that the step with these keys has finished reading `layers`.
    package func recordReads(of layers: [Digest], by keys: [CacheKey]) throws(RecordStoreError) {
        let insert = "INSERT OR REPLACE INTO unverified_reads (layer, key) VALUES (?, ?)"
        try write(layers.flatMap { layer in keys.map { (insert, [.blob(layer.bytes), $0.value]) } })
    }

    /// The sequence number of the latest read; take it before a verification starts.
    package func lastRead() throws(RecordStoreError) -> Int64 {
        try store.rows("SELECT max(sequence) FROM unverified_reads").first?.first?.integer ?? 0
    }

    /// The keys of the steps that have read `layer` since it was last verified.
    package func readers(of layer: Digest) throws(RecordStoreError) -> [CacheKey] {
        try store.cacheKeys("SELECT key FROM unverified_reads WHERE layer = ?", [.blob(layer.bytes)])
    }

    /// The layers that steps have read since they were last verified.
    package func layersWithReaders() throws(RecordStoreError) -> [Digest] {
        try store.rows("SELECT DISTINCT layer FROM unverified_reads").compactMap { $0.first?.digest }
    }

    // MARK: Verifications

    /// Records that layers or blobs were intact at `time` (Unix seconds), which clears their reads up to `lastRead`.
    package func recordVerified(_ digests: [Digest], at time: Int64, lastRead: Int64) throws(RecordStoreError) {
        try write(
            digests.flatMap { digest -> [Statement] in
                let name = SQLiteConnection.Value.blob(digest.bytes)
                return [
                    ("INSERT OR REPLACE INTO verifications VALUES (?, ?)", [name, .integer(time)]),
                    ("DELETE FROM unverified_reads WHERE layer = ? AND sequence <= ?", [name, .integer(lastRead)]),
                ]
            })
    }

    /// Returns the time of the last verification of each layer and blob, in Unix seconds.
    package func verificationTimes() throws(RecordStoreError) -> [Digest: Int64] {
        var times: [Digest: Int64] = [:]
        for row in try store.rows("SELECT digest, time FROM verifications") {
            if let digest = row[0].digest { times[digest] = row[1].integer }
        }
        return times
    }

    /// Deletes the entries of data that the node no longer has, and the oldest reads beyond the limit.
    package func forget(_ digests: [Digest]) throws(RecordStoreError) {
        let oldest = try lastRead() - Self.readsMax
        try write(
            digests.flatMap { digest -> [Statement] in
                [
                    ("DELETE FROM verifications WHERE digest = ?", [.blob(digest.bytes)]),
                    ("DELETE FROM unverified_reads WHERE layer = ?", [.blob(digest.bytes)]),
                ]
            } + [("DELETE FROM unverified_reads WHERE sequence < ?", [.integer(oldest)])])
    }

    // MARK: Revocations

    /// Durably marks the results of all readers of a damaged layer as due for revocation.
    package func scheduleRevocations(for layer: Digest) throws(RecordStoreError) {
        let name = SQLiteConnection.Value.blob(layer.bytes)
        try store.transaction { (connection) throws(RecordStoreError) in
            try connection.run(
                "INSERT OR IGNORE INTO pending_revocations SELECT key FROM unverified_reads WHERE layer = ?", [name])
            try connection.run("DELETE FROM unverified_reads WHERE layer = ?", [name])
        }
    }

    /// The keys whose revocation was scheduled and has not finished.
    package func pendingRevocations() throws(RecordStoreError) -> [CacheKey] {
        try store.cacheKeys("SELECT key FROM pending_revocations")
    }

    /// Records that these keys have been revoked.
    package func finishRevocations(of keys: [CacheKey]) throws(RecordStoreError) {
        try write(keys.map { ("DELETE FROM pending_revocations WHERE key = ?", [$0.value]) })
    }

    // MARK: SQL

    private typealias Statement = (sql: String, values: [SQLiteConnection.Value])

    /// Runs the statements as one transaction that does not wait for the disk.
    private func write(_ statements: [Statement]) throws(RecordStoreError) {
        guard !statements.isEmpty else { return }
        try store.state.withLock { (state) throws(RecordStoreError) in
            let connection = state.connection
            try connection.withoutSync { () throws(RecordStoreError) in
                try connection.transaction { () throws(RecordStoreError) in
                    for (sql, values) in statements { try connection.run(sql, values) }
                }
            }
        }
    }
}
