package import OCI

/// Extents of an older layer that both holder and puller have, concatenated as the zstd prefix of a pack.
package struct PatchBase: Sendable, Hashable {
    /// The maximum total size of the extents.
    ///
    /// Together with a pack they fit into a 32 MiB window.
    package static let bytesMax = 4 * TransferMessage.packBytesMax
    /// The maximum number of extents, and of wanted chunks, so that a request fits into one message.
    package static let extentsMax = 4_096

    /// A byte range of one file.
    package struct Extent: Sendable, Hashable {
        package var location: ChunkTable.Location
        package var length: Int

        package init(location: ChunkTable.Location, length: Int) {
            self.location = location
            self.length = length
        }
    }

    package let layer: Digest
    package private(set) var extents: [Extent] = []
    /// The total size of the extents.
    package private(set) var bytes = 0

    package init(layer: Digest) { self.layer = layer }

    /// Appends an extent, merging it with the last one if they are adjacent in the same file.
    package mutating func append(_ extent: Extent) {
        bytes += extent.length
        extents.append(merging: extent)
    }

    /// Returns whether every extent lies within a file of `manifest`, which must be the manifest of `layer`.
    package func fits(_ manifest: LayerManifest) -> Bool {
        extents.allSatisfy { extent in
            guard extent.location.entry < manifest.entries.count,
                case .file(let size, _) = manifest.entries[extent.location.entry].kind
            else { return false }
            return extent.location.offset + Int64(extent.length) <= size
        }
    }

    func encode(into writer: inout CanonicalWriter) {
        writer.append(layer.bytes)
        writer.append(number: UInt64(extents.count))
        for extent in extents {
            writer.append(number: UInt64(extent.location.entry))
            writer.append(number: UInt64(extent.location.offset))
            writer.append(number: UInt64(extent.length))
        }
    }

    init(from reader: inout CanonicalReader) throws(ManifestError) {
        layer = try reader.digest()
        for _ in 0..<Int(try reader.number(atMost: UInt64(Self.extentsMax))) {
            let entry = Int(try reader.number(atMost: UInt64(TransferMessage.ordinalsMax)))
            let offset = Int64(try reader.number(atMost: UInt64(LayerManifest.contentBytesMax)))
            let length = Int(try reader.number(atMost: UInt64(Self.bytesMax - bytes)))
            extents.append(Extent(location: ChunkTable.Location(entry: entry, offset: offset), length: length))
            bytes += length
        }
    }
}

extension [PatchBase.Extent] {
    /// Extends the last extent if the new one directly follows it in the same file, and otherwise appends that.
    package mutating func append(merging extent: PatchBase.Extent) {
        if let last, last.location.entry == extent.location.entry,
            last.location.offset + Int64(last.length) == extent.location.offset
        {
            self[count - 1].length += extent.length
        } else {
            append(extent)
        }
    }
}
