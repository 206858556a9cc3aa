package import CacheMap
internal import ClusterModel
package import OCI
internal import Synchronization

/// Layer metadata: the origin, size, creation time and last use of each layer.
///
/// The metadata is only a hint. A layer without a row is still usable.
extension RecordStore {
    // MARK: Writes

    /// Records a use of a layer that belongs to no record; it is written with a later transaction.
    ///
    /// `metadata` only applies to a new layer, except for the last-used time, which always applies.
    package func recordUse(of layer: Digest, _ metadata: LayerMetadata) {
        state.withLock { state in
            var use = state.layerUses[layer] ?? metadata
            use.lastUsed = max(use.lastUsed, metadata.lastUsed)
            use.uses = (state.layerUses[layer]?.uses ?? 0) + 1
            state.layerUses[layer] = use
        }
    }

    /// Adds metadata for layers that were found on disk without any.
    ///
    /// Existing metadata is kept.
    package func addMetadata(_ layers: [(layer: Digest, metadata: LayerMetadata)]) throws(RecordStoreError) {
        try transaction { (connection) throws(RecordStoreError) in
            for (layer, metadata) in layers { try Self.write(layer, metadata, uses: 0, to: connection) }
        }
    }

    static func write(
        _ layer: Digest, _ metadata: LayerMetadata, uses: Int64, to connection: SQLiteConnection
    ) throws(RecordStoreError) {
        // The first description wins: a build context and a step can produce the same layer.
        try connection.run(
            """
            INSERT INTO layers VALUES (?1, ?2, ?3, ?4, ?5, ?6, ?7, ?8) ON CONFLICT (layer) DO UPDATE SET
                last_used = max(last_used, excluded.last_used), uses = uses + excluded.uses,
                kind = iif(description = '', excluded.kind, kind),
                parent = iif(description = '', excluded.parent, parent),
                description = iif(description = '', excluded.description, description)
            """,
            [
                .blob(layer.bytes), .integer(metadata.bytes), .integer(metadata.created), .integer(metadata.lastUsed),
                .integer(uses), .text(metadata.kind.rawValue), .text(metadata.text),
                metadata.parent.map { .blob($0.bytes) } ?? .null,
            ])
    }

    /// Attributes a record's new layers to it: those above the topmost known layer.
    static func writeLayers(of record: CacheRecord, to connection: SQLiteConnection) throws(RecordStoreError) {
        for chain in record.outputs.compactMap(\.self) {
            for (index, layer) in chain.layers.enumerated().reversed() {
                let below = chain.layers[..<index].last { $0.id != layer.id }?.id
                try connection.run(
                    """
                    INSERT INTO layers VALUES (?1, ?2, ?3, ?3, 0, 'regular', ?4, ?5)
                    ON CONFLICT (layer) DO UPDATE SET description = ?4, parent = ?5 WHERE description = ''
                    """,
                    [
                        .blob(layer.id.bytes), .integer(layer.bytes), .integer(record.created),
                        .text(record.description), below.map { .blob($0.bytes) } ?? .null,
                    ])
                if connection.changes == 0 { break }
            }
        }
    }

    /// Deletes the records of `keys`, their aliases and the metadata of `layers` in one transaction.
    package func delete(_ keys: [CacheKey], layers: [Digest]) throws(RecordStoreError) {
        state.withLock { state in
            for key in keys { state.touches[key] = nil }
            for layer in layers { state.layerUses[layer] = nil }
        }
        try transaction { (connection) throws(RecordStoreError) in
            for key in keys {
                try connection.run("DELETE FROM records WHERE key = ?", [key.value])
                try connection.run("DELETE FROM aliases WHERE alias = ?", [key.value])
            }
            for layer in layers { try connection.run("DELETE FROM layers WHERE layer = ?", [.blob(layer.bytes)]) }
        }
    }

    // MARK: Queries

    /// Returns the sizes of all layers that have metadata, oldest first.
    package func layerSizes() throws(RecordStoreError) -> [(layer: Digest, bytes: Int64)] {
        try rows("SELECT layer, bytes FROM layers ORDER BY created").compactMap { row in
            guard let layer = row[0].digest, let bytes = row[1].integer else { return nil }
            return (layer, bytes)
        }
    }

    /// Returns the metadata of all layers.
    ///
    /// A use of a result counts for each of its layers.
    ///
    /// Reads all records on a separate connection, so builds are not blocked.
    package func layers() throws(RecordStoreError) -> [Digest: LayerMetadata] {
        // Garbage collection calls this on a full disk, where the flush fails. The last-used times then stay pending.
        do throws(RecordStoreError) { try flush() } catch { guard case .unusable = error else { throw error } }
        let connection = try reader()
        var layers: [Digest: LayerMetadata] = [:]
        for row in try connection.run(
            "SELECT layer, bytes, created, last_used, uses, kind, description, parent FROM layers")
        {
            guard let layer = row[0].digest, let bytes = row[1].integer, let created = row[2].integer,
                let lastUsed = row[3].integer, let uses = row[4].integer, case .text(let kind) = row[5],
                case .text(let text) = row[6]
            else { continue }
            layers[layer] = LayerMetadata(
                bytes: bytes, created: created, lastUsed: lastUsed, uses: uses,
                kind: LayerMetadata.Kind(rawValue: kind) ?? .regular, text: text, parent: row[7].digest)
        }
        for row in try connection.run(
            """
            SELECT layer, max(last_used), sum(1 + coalesce(uses, 0))
            FROM record_layers JOIN records USING (key) LEFT JOIN record_uses USING (key) GROUP BY layer
            """)
        {
            guard let layer = row[0].digest, let lastUsed = row[1].integer, let uses = row[2].integer,
                var metadata = layers[layer]
            else { continue }
            metadata.lastUsed = max(metadata.lastUsed, lastUsed)
            metadata.uses += uses
            layers[layer] = metadata
        }
        return layers
    }

    /// Returns the keys of all records that reference each layer.
    ///
    /// Reads on a separate connection, so builds are not blocked.
    package func keysByLayer() throws(RecordStoreError) -> [Digest: [CacheKey]] {
        let connection = try reader()
        var keys: [Digest: [CacheKey]] = [:]
        for row in try connection.run("SELECT layer, key FROM record_layers") {
            guard let layer = row[0].digest, let key = row[1].digest else { continue }
            keys[layer, default: []].append(CacheKey(key))
        }
        return keys
    }

    /// Returns the records whose steps took at least `seconds`, and those that only have layers of such records.
    ///
    /// The latter are included because the keys of the former derive from them. The most recently used record comes
    /// first. Reads on a separate connection, so builds are not blocked.
    package func entries(worth seconds: Double) throws(RecordStoreError) -> [MapEntry] {
        try reader().run(
            """
            SELECT key, cost, last_used FROM records AS candidate WHERE cost >= ?1 OR NOT EXISTS (
                SELECT 1 FROM record_layers WHERE key = candidate.key
                AND layer NOT IN (SELECT layer FROM record_layers JOIN records USING (key) WHERE cost >= ?1))
            ORDER BY last_used DESC, key
            """, [.real(seconds)]
        ).compactMap(MapEntry.init(row:))
    }

    /// Opens a connection that sorts in memory, so it needs no disk space.
    func reader() throws(RecordStoreError) -> SQLiteConnection {
        let connection = try SQLiteConnection(path: path)
        try connection.run("PRAGMA busy_timeout=5000")
        try connection.run("PRAGMA temp_store=MEMORY")
        return connection
    }

    /// Returns the keys of records without layers, which the eviction of a layer never deletes.
    ///
    /// With `onlyStale`, returns only those that were last used at least a day before every record that has layers.
    package func keysWithoutLayers(onlyStale: Bool = false) throws(RecordStoreError) -> [CacheKey] {
        let hasLayers = "EXISTS (SELECT 1 FROM record_layers WHERE key = records.key)"
        let isStale = "last_used <= (SELECT last_used FROM records WHERE \(hasLayers) ORDER BY 1 LIMIT 1) - 86400"
        return try cacheKeys("SELECT key FROM records WHERE NOT \(hasLayers)" + (onlyStale ? " AND " + isStale : ""))
    }
}
