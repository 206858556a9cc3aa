package import CacheMap
internal import ClusterModel
package import OCI
internal import Synchronization

/// Facts of layers, beside the records: where a layer came from, how large it is, when it was made and used.
///
/// They are hints: a layer without a row is none the worse, and a row without a layer is taken away when somebody compares.
extension RecordStore {
    // MARK: Changes

    /// A use of a layer that no record tells of, such as a client's directory.
    struct PendingLayerUse {
        var metadata: LayerMetadata
        var count: Int64
    }

    /// Notes that a layer which no record names was used; reaches the disk with a later change.
    ///
    /// `facts` are those of a layer that nobody has noted before; its time of use counts always.
    package func recordUse(of layer: Digest, _ metadata: LayerMetadata) {
        state.withLock { state in
            var use = state.layerUses[layer] ?? PendingLayerUse(metadata: metadata, count: 0)
            use.metadata.lastUsed = max(use.metadata.lastUsed, metadata.lastUsed)
            use.count += 1
            state.layerUses[layer] = use
        }
    }

    /// Notes layers that were found on the disk and have no facts yet; of the others nothing changes.
    package func addMetadata(_ layers: [(layer: Digest, metadata: LayerMetadata)]) throws(RecordStoreError) {
        try transaction { (connection) throws(RecordStoreError) in
            for (layer, metadata) in layers { try Self.write(layer, metadata, uses: 0, to: connection) }
        }
    }

    static func write(
        _ layer: Digest, _ metadata: LayerMetadata, uses: Int64, to connection: SQLiteConnection
    ) throws(RecordStoreError) {
        // Who made it says most; a layer of a directory and one of a step may be equal.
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

    /// Layers that are new were made with the record: those above the first that is known.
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

    /// Deletes the records of `keys` with their aliases, and what is known of `layers`, with one write to the disk.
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

    // MARK: Questions

    /// The sizes of all layers with facts, that which was made first first.
    package func layerSizes() throws(RecordStoreError) -> [(layer: Digest, bytes: Int64)] {
        try rows("SELECT layer, bytes FROM layers ORDER BY created").compactMap { row in
            guard let layer = row[0].digest, let bytes = row[1].integer else { return nil }
            return (layer, bytes)
        }
    }

    /// All that is known of layers; a result's use counts for each layer below it.
    ///
    /// Reads all records, on a connection of its own: builds go on meanwhile.
    package func layers() throws(RecordStoreError) -> [Digest: LayerMetadata] {
        // A full disk takes no times of use, and this is asked when room is to be made: they wait.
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

    /// The keys of all records that name each layer.
    ///
    /// Reads on a connection of its own: builds go on meanwhile.
    package func keysByLayer() throws(RecordStoreError) -> [Digest: [CacheKey]] {
        let connection = try reader()
        var keys: [Digest: [CacheKey]] = [:]
        for row in try connection.run("SELECT layer, key FROM record_layers") {
            guard let layer = row[0].digest, let key = row[1].digest else { continue }
            keys[layer, default: []].append(CacheKey(key))
        }
        return keys
    }

    /// The records whose steps took at least `seconds`, and those that have only layers of these; the last used first.
    ///
    /// The keys of the former are made of those of the latter, and are not found without them. Reads on a connection of its
    /// own: builds go on meanwhile.
    package func entries(worth seconds: Double) throws(RecordStoreError) -> [MapEntry] {
        try reader().run(
            """
            SELECT key, cost, last_used FROM records AS candidate WHERE cost >= ?1 OR NOT EXISTS (
                SELECT 1 FROM record_layers WHERE key = candidate.key
                AND layer NOT IN (SELECT layer FROM record_layers JOIN records USING (key) WHERE cost >= ?1))
            ORDER BY last_used DESC, key
            """, [.real(seconds)]
        ).compactMap { row in
            guard let key = row[0].digest, case .real(let cost) = row[1], let lastUsed = row[2].integer else {
                return nil
            }
            return MapEntry(key: CacheKey(key), cost: cost, lastUsed: lastUsed)
        }
    }

    /// Needs no room on the disk, whatever is sorted.
    private func reader() throws(RecordStoreError) -> SQLiteConnection {
        let connection = try SQLiteConnection(path: path)
        try connection.run("PRAGMA busy_timeout=5000")
        try connection.run("PRAGMA temp_store=MEMORY")
        return connection
    }

    /// Keys of records that name no layer, which no eviction of a layer deletes.
    ///
    /// With `onlyStale`, those that were last used a day or more before every record that has layers.
    package func keysWithoutLayers(onlyStale: Bool = false) throws(RecordStoreError) -> [CacheKey] {
        let hasLayers = "EXISTS (SELECT 1 FROM record_layers WHERE key = records.key)"
        let isStale = "last_used <= (SELECT last_used FROM records WHERE \(hasLayers) ORDER BY 1 LIMIT 1) - 86400"
        return try rows("SELECT key FROM records WHERE NOT \(hasLayers)" + (onlyStale ? " AND " + isStale : ""))
            .compactMap { $0.first?.cacheKey }
    }
}
