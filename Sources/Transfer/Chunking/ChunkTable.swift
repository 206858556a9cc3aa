package import OCI

/// The distinct chunks of a layer in order of first occurrence, with their locations.
///
/// Puller and holder both derive the table from the manifest, and identify a chunk by its index in it, the ordinal.
package struct ChunkTable: Sendable {
    /// The location of a chunk in the layer.
    package struct Location: Sendable, Hashable {
        /// The index of the file in the manifest.
        package let entry: Int
        package let offset: Int64

        package init(entry: Int, offset: Int64) {
            self.entry = entry
            self.offset = offset
        }
    }

    /// The identity of a chunk.
    ///
    /// A malicious manifest can give one digest several lengths. These count as different chunks, of which at most one
    /// can be verified.
    struct Key: Hashable {
        let digest: Digest
        let length: Int
    }

    package struct Chunk: Sendable {
        package let digest: Digest
        package let length: Int
        /// The first location.
        package let location: Location

        var key: Key { Key(digest: digest, length: length) }
    }

    package private(set) var chunks: [Chunk] = []
    /// The total size of the distinct chunks.
    package private(set) var bytes: Int64 = 0
    /// The locations after the first, by ordinal.
    private var more: [Int: [Location]] = [:]

    package init(_ manifest: LayerManifest) {
        var ordinals: [Key: Int] = [:]
        for (entry, value) in manifest.entries.enumerated() {
            guard case .file(let size, let content) = value.kind else { continue }
            content.forEachChunk(size: size) { _, offset, length, digest in
                let location = Location(entry: entry, offset: offset)
                let key = Key(digest: digest, length: length)
                if let known = ordinals[key] {
                    more[known, default: []].append(location)
                } else {
                    ordinals[key] = chunks.count
                    chunks.append(Chunk(digest: digest, length: length, location: location))
                    bytes += Int64(length)
                }
            }
        }
    }

    /// Returns all locations of a chunk in order.
    package func locations(of ordinal: Int) -> [Location] { [chunks[ordinal].location] + (more[ordinal] ?? []) }
}
