package import CacheMap
internal import ClusterModel

/// Deletes the records that an `InvalidationTable` invalidates.
extension RecordStore {
    /// The number of rows that a scan reads per query; lookups are blocked meanwhile.
    private static let scanPageRows = 256

    /// Deletes the records and aliases that `table` invalidates.
    ///
    /// Layers stay until garbage collection evicts them.
    ///
    /// - Returns: the deleted keys, aliases included; some may have a new record by now.
    package func sweep(_ table: InvalidationTable) throws(RecordStoreError) -> [CacheKey] {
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
        guard !deleted.isEmpty else { return [] }
        try transaction { (connection) throws(RecordStoreError) in
            // Comparing the lineage keeps a row that was replaced since the scan.
            for row in records { try connection.run("DELETE FROM records WHERE key = ? AND lineage = ?", row) }
            for row in aliases { try connection.run("DELETE FROM aliases WHERE alias = ? AND reads = ?", row) }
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
