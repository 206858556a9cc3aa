package import CacheMap
internal import ClusterModel
internal import FoundationEssentials
package import OCI
internal import Synchronization

/// Stores the node's cache records in SQLite.
///
/// The database uses WAL with `synchronous=FULL`, so a commit returns after its frames are synced. Once `store` has
/// returned, the record survives SIGKILL and power loss; before that, it is stored completely or not at all. `NORMAL`
/// would only survive SIGKILL, and the sync costs milliseconds for results that took seconds.
///
/// Last-used times are buffered in memory and written with the next transaction. A crash may lose them, which affects
/// the eviction order but loses no record.
///
/// The store is thread-safe: it has one connection behind a lock. Reads take well below a millisecond, and writes take
/// one disk sync.
package final class RecordStore: Sendable {
    /// The number of buffered last-used times that triggers a write.
    package static let pendingTouchesMax = 256
    private static let schemaVersion = 2

    /// Unwritten uses of a record.
    struct Uses {
        var last: Int64
        var count: Int64
    }

    struct State {
        let connection: SQLiteConnection
        var touches: [CacheKey: Uses] = [:]
        /// Layers that belong to no record, such as build contexts, each with its number of unwritten uses.
        var layerUses: [Digest: LayerMetadata] = [:]
    }

    let state: Mutex<State>
    let path: String
    private let decoded = DecodedOutputsCache()

    /// Opens the store at `path`, or creates an empty one.
    package init(path: String) throws(RecordStoreError) {
        let connection = try SQLiteConnection(path: path)
        try Self.prepare(connection)
        self.path = path
        state = Mutex(State(connection: connection))
    }

    private static func prepare(_ connection: SQLiteConnection) throws(RecordStoreError) {
        try connection.run("PRAGMA busy_timeout=5000")
        let version = try connection.run("PRAGMA user_version").first?.first?.integer ?? -1
        guard version <= schemaVersion else {
            throw .newer(path: connection.path, found: Int(version), known: schemaVersion)
        }
        guard version == 0 || version == schemaVersion else {
            throw .corrupt(path: connection.path, text: "unknown schema version \(version)")
        }
        try connection.run("PRAGMA journal_mode=WAL")
        try connection.run("PRAGMA synchronous=FULL")
        try connection.run("PRAGMA foreign_keys=ON")
        let health = try connection.run("PRAGMA quick_check(1)")
        guard health == [[.text("ok")]] else {
            throw .corrupt(path: connection.path, text: "\(health)")
        }
        if version == 0 {
            try connection.transaction { () throws(RecordStoreError) in
                for statement in schema { try connection.run(statement) }
                try connection.run("PRAGMA user_version=\(schemaVersion)")
            }
        }
        try connection.run(scopesTable)
        try connection.run(sourceMarksTable)
        try connection.run("CREATE INDEX IF NOT EXISTS record_scopes_by_scope ON record_scopes (scope)")
    }

    /// The scopes of the records outside the root scope.
    ///
    /// As a column of `records`, whose rows are large, the scopes of layers took 13 times as long to read.
    private static let scopesTable = """
        CREATE TABLE IF NOT EXISTS record_scopes (
            key BLOB PRIMARY KEY REFERENCES records (key) ON DELETE CASCADE, scope TEXT NOT NULL
        ) WITHOUT ROWID
        """

    /// `CacheRecord.sourceMark`, in a table of its own, which an older database gains when it is opened.
    private static let sourceMarksTable = """
        CREATE TABLE IF NOT EXISTS record_source_marks (
            key BLOB PRIMARY KEY REFERENCES records (key) ON DELETE CASCADE, mark BLOB NOT NULL
        ) WITHOUT ROWID
        """

    /// The statements that create a new database.
    ///
    /// `records` has row IDs, and its long columns last, because SQLite reads a whole row of a table without them to
    /// compare its key. Earlier databases have another order of columns, so statements must name them.
    private static let schema = [
        """
        CREATE TABLE records (
            key BLOB PRIMARY KEY NOT NULL CHECK (length(key) = 32),
            canonical BLOB NOT NULL CHECK (length(canonical) = 32), created INTEGER NOT NULL,
            last_used INTEGER NOT NULL, cost REAL NOT NULL, description TEXT NOT NULL, lineage BLOB,
            outputs TEXT NOT NULL
        )
        """,
        "CREATE INDEX records_by_use ON records (last_used)",
        """
        CREATE TABLE aliases (
            alias BLOB PRIMARY KEY CHECK (length(alias) = 32),
            key BLOB NOT NULL REFERENCES records (key) ON DELETE CASCADE, reads BLOB
        ) WITHOUT ROWID
        """,
        "CREATE INDEX aliases_by_key ON aliases (key)",
        """
        CREATE TABLE record_layers (
            layer BLOB NOT NULL CHECK (length(layer) = 32), key BLOB NOT NULL REFERENCES records (key) ON DELETE CASCADE,
            bytes INTEGER NOT NULL, PRIMARY KEY (layer, key)
        ) WITHOUT ROWID
        """,
        "CREATE INDEX record_layers_by_key ON record_layers (key)",
        """
        CREATE TABLE layers (
            layer BLOB PRIMARY KEY CHECK (length(layer) = 32), bytes INTEGER NOT NULL, created INTEGER NOT NULL,
            last_used INTEGER NOT NULL, uses INTEGER NOT NULL, kind TEXT NOT NULL, description TEXT NOT NULL, parent BLOB
        ) WITHOUT ROWID
        """,
        """
        CREATE TABLE record_uses (
            key BLOB PRIMARY KEY REFERENCES records (key) ON DELETE CASCADE, uses INTEGER NOT NULL
        ) WITHOUT ROWID
        """,
    ]

    // MARK: Writes

    /// Durably stores `record` and its `aliases`, replacing a record with the same key.
    package func store(_ record: CacheRecord, aliases: [CacheKey] = []) throws(RecordStoreError) {
        try store([(record, aliases)])
    }

    /// Stores records and their aliases in one transaction.
    package func store(_ records: [(record: CacheRecord, aliases: [CacheKey])]) throws(RecordStoreError) {
        let outputs = try records.map(\.record).map(encode)
        try transaction { (connection) throws(RecordStoreError) in
            for ((record, aliases), outputs) in zip(records, outputs) {
                try Self.write(record, outputs, aliases, to: connection)
            }
        }
    }

    /// Runs `body` in a transaction that also writes the buffered last-used times.
    func transaction(
        _ body: @Sendable (SQLiteConnection) throws(RecordStoreError) -> Void
    ) throws(RecordStoreError) {
        try state.withLock { (state) throws(RecordStoreError) in
            let connection = state.connection
            let (touches, layerUses) = (state.touches, state.layerUses)
            try connection.transaction { () throws(RecordStoreError) in
                try Self.write(touches, to: connection)
                for (layer, use) in layerUses { try Self.write(layer, use, uses: use.uses, to: connection) }
                try body(connection)
            }
            state.touches = [:]
            state.layerUses = [:]
        }
    }

    private static func write(
        _ record: CacheRecord, _ outputs: String, _ aliases: [CacheKey], to connection: SQLiteConnection
    ) throws(RecordStoreError) {
        try connection.run("DELETE FROM records WHERE key = ?", [record.key.value])
        try connection.run("DELETE FROM aliases WHERE alias = ?", [record.key.value])
        try connection.run(
            "INSERT INTO records (\(columns)) VALUES (?, ?, ?, ?, ?, ?, ?, ?)",
            [
                record.key.value, record.canonicalKey.value, .text(outputs), .integer(record.created),
                .integer(record.lastUsed), .real(record.cost), .text(record.description), .init(record.lineage),
            ])
        if !record.scope.isRoot {
            try connection.run("INSERT INTO record_scopes VALUES (?, ?)", [record.key.value, .text(record.scope.path)])
        }
        if let mark = record.sourceMark {
            var writer = ByteWriter()
            mark.encode(to: &writer)
            try connection.run(
                "INSERT INTO record_source_marks VALUES (?, ?)", [record.key.value, .blob(writer.bytes)])
        }
        for layer in record.outputs.layers {
            try connection.run(
                "INSERT OR IGNORE INTO record_layers VALUES (?, ?, ?)",
                [.blob(layer.id.bytes), record.key.value, .integer(layer.bytes)])
        }
        try writeLayers(of: record, to: connection)
        for alias in aliases where alias != record.key {
            try write(alias: alias, record.reads, to: record.key, connection)
        }
    }

    /// Adds `alias` for the record of `key`; returns false if there is no such record.
    ///
    /// A record that is stored under `alias` itself takes precedence. See `CacheRecord.reads` for `reads`.
    @discardableResult
    package func addAlias(
        _ alias: CacheKey, reads: Lineage = Lineage(), to key: CacheKey
    ) throws(RecordStoreError) -> Bool {
        try state.withLock { (state) throws(RecordStoreError) -> Bool in
            let connection = state.connection
            guard try !connection.run("SELECT 1 FROM records WHERE key = ?", [key.value]).isEmpty else { return false }
            try Self.write(alias: alias, reads, to: key, connection)
            return true
        }
    }

    private static func write(
        alias: CacheKey, _ reads: Lineage, to key: CacheKey, _ connection: SQLiteConnection
    ) throws(RecordStoreError) {
        try connection.run("INSERT OR REPLACE INTO aliases VALUES (?, ?, ?)", [alias.value, key.value, .init(reads)])
    }

    /// Records a use of `key` at `time`, in Unix seconds; it is written with a later transaction.
    package func touch(_ key: CacheKey, at time: Int64) throws(RecordStoreError) {
        let isFull = state.withLock { state in
            let known = state.touches[key]
            state.touches[key] = Uses(last: max(time, known?.last ?? time), count: (known?.count ?? 0) + 1)
            return state.touches.count >= Self.pendingTouchesMax
        }
        if isFull { try flush() }
    }

    /// Writes the buffered last-used times.
    package func flush() throws(RecordStoreError) {
        let hasAny = state.withLock { !$0.touches.isEmpty || !$0.layerUses.isEmpty }
        if hasAny { try transaction { _ in } }
    }

    private static func write(
        _ touches: [CacheKey: Uses], to connection: SQLiteConnection
    ) throws(RecordStoreError) {
        for (key, uses) in touches {
            try connection.run(
                """
                UPDATE records SET last_used = max(last_used, ?1)
                WHERE key = ?2 OR key = (SELECT key FROM aliases WHERE alias = ?2)
                """, [.integer(uses.last), key.value])
            try connection.run(
                """
                INSERT INTO record_uses SELECT key, ?1 FROM records
                WHERE key = ?2 OR key = (SELECT key FROM aliases WHERE alias = ?2)
                ON CONFLICT (key) DO UPDATE SET uses = uses + excluded.uses
                """, [.integer(uses.count), key.value])
        }
    }

    // MARK: Queries

    private static let columns = "key, canonical, outputs, created, last_used, cost, description, lineage"

    /// Returns the record of a key or alias.
    package func record(for key: CacheKey) throws(RecordStoreError) -> CacheRecord? {
        let details = "LEFT JOIN record_scopes USING (key) LEFT JOIN record_source_marks USING (key)"
        let rows = try rows(
            """
            SELECT \(Self.columns), NULL, scope, mark FROM records \(details) WHERE key = ?1
            UNION ALL
            SELECT \(Self.columns), reads, scope, mark
            FROM aliases JOIN records USING (key) \(details) WHERE alias = ?1 LIMIT 1
            """, [key.value])
        guard let row = rows.first else { return nil }
        return try decode(row)
    }

    /// Returns the cache map entries of all keys and aliases.
    package func mapEntries() throws(RecordStoreError) -> [MapEntry] {
        try rows(
            """
            SELECT key, cost, last_used FROM records UNION ALL
            SELECT alias, cost, last_used FROM aliases JOIN records ON records.key = aliases.key
            """
        ).compactMap(MapEntry.init(row:))
    }

    /// Returns the aliases of the record of `key`, in ascending order.
    package func aliases(of key: CacheKey) throws(RecordStoreError) -> [CacheKey] {
        try cacheKeys("SELECT alias FROM aliases WHERE key = ? ORDER BY alias", [key.value])
    }

    /// Returns the aliases of the record of `key`, each with the runs that it depends on.
    package func aliasesWithReads(of key: CacheKey) throws(RecordStoreError) -> [(alias: CacheKey, reads: Lineage)] {
        try rows("SELECT alias, reads FROM aliases WHERE key = ? ORDER BY alias", [key.value]).compactMap { row in
            guard let alias = row[0].cacheKey, let reads = row[1].lineage else { return nil }
            return (alias, reads)
        }
    }

    /// Returns the keys of the records that reference `layer`, in ascending order.
    package func keys(using layer: Digest) throws(RecordStoreError) -> [CacheKey] {
        try cacheKeys("SELECT key FROM record_layers WHERE layer = ? ORDER BY key", [.blob(layer.bytes)])
    }

    /// Returns the keys of the records that were stored at or after `time`, in Unix seconds, newest first.
    package func keys(recordedSince time: Int64, atMost count: Int) throws(RecordStoreError) -> [CacheKey] {
        // A record's last use is never before its creation, so the query can use the index on `last_used`.
        try cacheKeys(
            "SELECT key FROM records WHERE last_used >= ?1 AND created >= ?1 ORDER BY created DESC, key LIMIT ?2",
            [.integer(time), .integer(Int64(count))])
    }

    /// Returns the keys of the records that were stored or used at or after `time`, in Unix seconds, latest first.
    package func keys(usedSince time: Int64, atMost count: Int) throws(RecordStoreError) -> [CacheKey] {
        try flush()
        return try cacheKeys(
            "SELECT key FROM records WHERE last_used >= ?1 ORDER BY last_used DESC, key LIMIT ?2",
            [.integer(time), .integer(Int64(count))])
    }

    func rows(
        _ sql: String, _ values: [SQLiteConnection.Value] = []
    ) throws(RecordStoreError) -> [[SQLiteConnection.Value]] {
        try state.withLock { (state) throws(RecordStoreError) in try state.connection.run(sql, values) }
    }

    /// Runs a query that selects one column of keys.
    func cacheKeys(_ sql: String, _ values: [SQLiteConnection.Value] = []) throws(RecordStoreError) -> [CacheKey] {
        try rows(sql, values).compactMap { $0.first?.cacheKey }
    }

    // MARK: Rows

    private func encode(_ record: CacheRecord) throws(RecordStoreError) -> String {
        do {
            let encoder = JSONEncoder()
            encoder.outputFormatting = .sortedKeys
            return DecodedOutputsCache.text(ofJSON: try encoder.encode(record.outputs))
        } catch {
            throw .malformedRecord(path: path, key: record.key.description, text: "\(error)")
        }
    }

    private func decode(_ row: [SQLiteConnection.Value]) throws(RecordStoreError) -> CacheRecord {
        guard row.count == 11, let scope = row[9].scope, let key = row[0].cacheKey, let canonical = row[1].cacheKey,
            case .text(let outputs) = row[2],
            case .integer(let created) = row[3], case .integer(let lastUsed) = row[4], case .real(let cost) = row[5],
            case .text(let description) = row[6], let lineage = row[7].lineage, let reads = row[8].lineage
        else { throw .malformedRecord(path: path, key: "\(row.first ?? .null)", text: "columns of other types") }
        do {
            var record = CacheRecord(
                key: key, canonicalKey: canonical,
                outputs: try decoded.outputs(of: key, from: outputs), created: created,
                lastUsed: lastUsed, cost: cost, description: description)
            record.lineage = lineage
            record.reads = reads
            record.scope = scope
            if case .blob(let bytes) = row[10] {
                var reader = ByteReader(bytes)
                record.sourceMark = try AccessMark(from: &reader)
            }
            return record
        } catch {
            throw .malformedRecord(path: path, key: key.description, text: "\(error)")
        }
    }
}

extension SQLiteConnection.Value {
    var integer: Int64? { if case .integer(let number) = self { number } else { nil } }
    var digest: Digest? { if case .blob(let bytes) = self { Digest(bytes: bytes) } else { nil } }
    var cacheKey: CacheKey? { digest.map(CacheKey.init) }

    /// The root scope is stored as NULL; nil if the value is corrupt.
    var scope: CacheScope? {
        switch self {
        case .null: .root
        case .text(let path): CacheScope(path)
        default: nil
        }
    }

    /// An empty lineage is stored as NULL.
    init(_ lineage: Lineage) { self = lineage.isEmpty ? .null : .blob(lineage.encoded) }

    /// Nil if the value is corrupt.
    var lineage: Lineage? {
        switch self {
        case .null: Lineage()
        case .blob(let bytes): try? Lineage(decoding: bytes)
        default: nil
        }
    }
}

extension CacheKey {
    var value: SQLiteConnection.Value { .blob(digest.bytes) }
}

extension MapEntry {
    /// Reads the columns `key, cost, last_used`.
    init?(row: [SQLiteConnection.Value]) {
        guard let key = row[0].cacheKey, case .real(let cost) = row[1], let used = row[2].integer else { return nil }
        self.init(key: key, cost: cost, lastUsed: used)
    }
}
