package import CacheMap
internal import ClusterModel

/// Stores this node's replica of the cluster's `InvalidationTable`, and deletes the records that it invalidates.
extension RecordStore {
    /// The number of rows that a scan reads per query; lookups are blocked meanwhile.
    private static let scanPageRows = 256

    /// Reads the stored table.
    package func invalidations() throws(RecordStoreError) -> InvalidationTable {
        var table = InvalidationTable()
        let query = """
            SELECT key, generation, holder, scope FROM invalidations LEFT JOIN invalidation_scopes USING (key)
            ORDER BY generation
            """
        _ = table.merge(
            try rows(query).compactMap { row in
                guard let key = row[0].digest, let generation = row[1].integer else { return nil }
                let holder = row[2].integer.map { PeerID(rawValue: UInt64(bitPattern: $0)) }
                return Invalidation(
                    key: CacheKey(key), generation: generation, holder: holder, scope: row[3].scope ?? .root)
            })
        // Earlier versions stored one horizon, outside the table.
        let horizon = try rows("SELECT generation FROM invalidation_horizon").first?.first?.integer ?? 0
        _ = table.merge([.horizon(horizon, of: .root)])
        return table
    }

    /// Durably adds invalidations to the stored table.
    package func store(_ invalidations: [Invalidation]) throws(RecordStoreError) {
        try transaction { (connection) throws(RecordStoreError) in
            for entry in invalidations {
                try connection.run(
                    """
                    INSERT INTO invalidations VALUES (?1, ?2, ?3)
                    ON CONFLICT (key) DO UPDATE SET generation = ?2, holder = ?3 WHERE generation < ?2
                    """,
                    [
                        entry.key.value, .integer(entry.generation),
                        entry.holder.map { .integer(Int64(bitPattern: $0.rawValue)) } ?? .null,
                    ])
                guard !entry.scope.isRoot else { continue }
                try connection.run(
                    "INSERT OR IGNORE INTO invalidation_scopes VALUES (?, ?)",
                    [entry.key.value, .text(entry.scope.path)])
            }
        }
    }

    /// Deletes the records and aliases that `table` invalidates, and its entries that are `superseded`.
    ///
    /// Layers stay until garbage collection evicts them.
    ///
    /// - Returns: the deleted keys, aliases included; some may have a new record by now.
    package func sweep(
        _ table: InvalidationTable, dropping superseded: [Invalidation] = []
    ) throws(RecordStoreError) -> [CacheKey] {
        let records = try invalidRows(
            """
            SELECT key, lineage, scope, canonical FROM records LEFT JOIN record_scopes USING (key)
            WHERE lineage IS NOT NULL AND key
            """, table)
        let aliases = try invalidRows(
            """
            SELECT alias, reads, scope, NULL
            FROM aliases JOIN records USING (key) LEFT JOIN record_scopes USING (key) WHERE reads IS NOT NULL AND alias
            """, table)
        var deleted = (records + aliases).compactMap { $0[0].cacheKey }
        for key in deleted.prefix(records.count) { deleted += try self.aliases(of: key) }
        guard !deleted.isEmpty || !superseded.isEmpty else { return [] }
        // An entry must not be deleted before the horizon that replaces it is durable.
        if !superseded.isEmpty { try store(table.horizons) }
        try transaction { (connection) throws(RecordStoreError) in
            // Comparing the lineage keeps a row that was replaced since the scan.
            for row in records { try connection.run("DELETE FROM records WHERE key = ? AND lineage = ?", row) }
            for row in aliases { try connection.run("DELETE FROM aliases WHERE alias = ? AND reads = ?", row) }
            for entry in superseded {
                try connection.run(
                    "DELETE FROM invalidations WHERE key = ? AND generation <= ?",
                    [entry.key.value, .integer(entry.generation)])
            }
        }
        return deleted
    }

    /// Returns the key and lineage of the invalid rows of `query`.
    ///
    /// The query selects key, lineage, scope and a record's canonical key, and ends with the name of the
    /// key column.
    private func invalidRows(
        _ query: String, _ table: InvalidationTable
    ) throws(RecordStoreError) -> [[SQLiteConnection.Value]] {
        var (last, invalid) = (SQLiteConnection.Value.blob([0]), [[SQLiteConnection.Value]]())
        while true {
            let page = try rows(query + " > ? ORDER BY 1 LIMIT \(Self.scanPageRows)", [last])
            guard let end = page.last else { return invalid }
            last = end[0]
            for row in page {
                let scope = row[2].scope ?? .root
                // A record under a build-specific key only serves that build after a failover, so invalidations do not
                // apply to it.
                if let canonical = row[3].cacheKey, canonical.scoped(scope) != row[0].cacheKey { continue }
                let isValid = row[1].lineage.map { table.isValid($0, in: scope) } == true
                if !isValid { invalid.append([row[0], row[1]]) }
            }
        }
    }
}
