package import OCI

/// Bytes of an older layer that holder and puller both read, one stretch behind the other, as zstd's prefix of a pack.
package struct PatchBase: Sendable, Hashable {
    /// Bytes of all stretches together; with a pack they fit into a window of 32 MiB.
    package static let bytesMax = 4 * TransferMessage.packBytesMax
    /// Stretches of one request, and chunks that it may want: the request fits into one message.
    package static let stretchesMax = 4_096

    /// Bytes of one file.
    package struct Stretch: Sendable, Hashable {
        package var place: ChunkTable.Place
        package var length: Int

        package init(place: ChunkTable.Place, length: Int) {
            self.place = place
            self.length = length
        }
    }

    package let layer: Digest
    package private(set) var stretches: [Stretch] = []
    /// Of all stretches together.
    package private(set) var bytes = 0

    package init(layer: Digest) { self.layer = layer }

    /// Adds a stretch behind the others; it becomes one with the last one where it goes on in the same file.
    package mutating func append(_ stretch: Stretch) {
        bytes += stretch.length
        if let last = stretches.last, last.place.entry == stretch.place.entry,
            last.place.offset + Int64(last.length) == stretch.place.offset
        {
            stretches[stretches.count - 1].length += stretch.length
        } else {
            stretches.append(stretch)
        }
    }

    /// Whether each stretch lies in a file of `manifest`, which is that of `layer`.
    package func fits(_ manifest: LayerManifest) -> Bool {
        stretches.allSatisfy { stretch in
            guard stretch.place.entry < manifest.entries.count,
                case .file(let size, _) = manifest.entries[stretch.place.entry].kind
            else { return false }
            return stretch.place.offset + Int64(stretch.length) <= size
        }
    }

    func encode(into writer: inout CanonicalWriter) {
        writer.append(layer.bytes)
        writer.append(number: UInt64(stretches.count))
        for stretch in stretches {
            writer.append(number: UInt64(stretch.place.entry))
            writer.append(number: UInt64(stretch.place.offset))
            writer.append(number: UInt64(stretch.length))
        }
    }

    init(from reader: inout CanonicalReader) throws(ManifestError) {
        layer = try reader.digest()
        for _ in 0..<Int(try reader.number(atMost: UInt64(Self.stretchesMax))) {
            let entry = Int(try reader.number(atMost: UInt64(TransferMessage.ordinalsMax)))
            let offset = Int64(try reader.number(atMost: UInt64(LayerManifest.contentBytesMax)))
            let length = Int(try reader.number(atMost: UInt64(Self.bytesMax - bytes)))
            stretches.append(Stretch(place: ChunkTable.Place(entry: entry, offset: offset), length: length))
            bytes += length
        }
    }
}
