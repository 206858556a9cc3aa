package import CacheMap
package import ClusterModel
package import OCI

/// The cache scopes of records and layers, for `du`, `prune` and the limits of scopes.
extension RecordStore {
    /// Returns the creation and the last use of each scope that has records, in Unix seconds, except for the root.
    package func scopes() throws(RecordStoreError) -> [CacheScope: (created: Int64, lastUsed: Int64)] {
        var scopes: [CacheScope: (created: Int64, lastUsed: Int64)] = [:]
        for row in try reader().run(
            "SELECT scope, min(created), max(last_used) FROM record_scopes CROSS JOIN records USING (key) GROUP BY scope"
        ) {
            guard let scope = row[0].scope, let created = row[1].integer, let used = row[2].integer else { continue }
            scopes[scope] = (created, used)
        }
        return scopes
    }

    /// Returns for each layer the scopes of its records.
    package func layerScopes() throws(RecordStoreError) -> [Digest: [CacheScope]] {
        var scopes: [Digest: [CacheScope]] = [:]
        for row in try reader().run(
            "SELECT DISTINCT layer, scope FROM record_layers LEFT JOIN record_scopes USING (key)")
        {
            guard let layer = row[0].digest else { continue }
            scopes[layer, default: []].append(row[1].scope ?? .root)
        }
        return scopes
    }

    /// Whether a record outside a scope and its descendants needs the layer.
    package func isNeeded(_ layer: Digest, outside scope: CacheScope) throws(RecordStoreError) -> Bool {
        guard !scope.isRoot else { return false }
        return try rows(
            "SELECT DISTINCT scope FROM record_layers LEFT JOIN record_scopes USING (key) WHERE layer = ?",
            [.blob(layer.bytes)]
        ).contains { !scope.contains($0[0].scope ?? .root) }
    }

    /// Returns the records of exactly this scope that have no layer which only this scope needs.
    package func keysWithoutOwnLayers(in scope: CacheScope) throws(RecordStoreError) -> [CacheKey] {
        try reader().run(
            """
            WITH used AS (SELECT DISTINCT layer FROM record_scopes JOIN record_layers USING (key) WHERE scope = ?1)
            SELECT key FROM record_scopes WHERE scope = ?1 EXCEPT
            SELECT key FROM record_layers WHERE layer IN (
                SELECT layer FROM used WHERE NOT EXISTS (
                    SELECT 1 FROM record_layers LEFT JOIN record_scopes USING (key)
                    WHERE record_layers.layer = used.layer AND scope IS NOT ?1))
            """, [.text(scope.path)]
        ).compactMap { $0.first?.cacheKey }
    }
}
