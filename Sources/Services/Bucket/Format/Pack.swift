internal import ClusterModel
internal import OCI
internal import Sodium
internal import Transfer

/// The location and the key of the chunks of one upload, which are in objects of up to 16 MiB.
package struct Pack: Hashable, Sendable {
    let id: UInt64
    let secret: [UInt8]
    let objectCount: Int
    /// The size of all objects.
    let bytes: Int64
    /// The place of the `PackTable` in the first object, and its digest.
    let tableRange: Range<Int64>
    let tableDigest: Digest

    /// Returns the value of an item of the kind `layer` or `blob`; a layer's first pack has its manifest.
    package static func encode(_ packs: [Pack]) -> [UInt8] {
        var writer = ByteWriter()
        writer.append(list: packs) { writer, pack in
            writer.append(pack.id)
            writer.append(contentsOf: pack.secret)
            writer.appendVarint(pack.objectCount)
            for number in [pack.bytes, pack.tableRange.lowerBound, Int64(pack.tableRange.count)] {
                writer.append(number: number)
            }
            writer.append(pack.tableDigest)
        }
        return writer.bytes
    }

    package static func decode(_ value: [UInt8]) throws -> [Pack] {
        var reader = ByteReader(value)
        return try reader.readList { reader in
            let (id, secret) = (try reader.read(UInt64.self), try reader.read(count: SealingKey.keyBytes))
            let (count, bytes) = (try reader.readVarint("objects", limit: 1 << 20), try reader.readNumber())
            let (start, length) = (try reader.readNumber(), try reader.readNumber(limit: Int64(PackTable.bytesMax)))
            return Pack(
                id: id, secret: secret, objectCount: count, bytes: bytes, tableRange: start..<start + length,
                tableDigest: try reader.readDigest())
        }
    }
}

/// The table of contents of a pack.
package struct PackTable: Hashable, Sendable {
    struct Chunk: Hashable, Sendable {
        let digest: Digest
        let length: Int
    }

    struct Frame: Hashable, Sendable {
        /// A frame ends with the chunk that takes it beyond this plain size.
        static let targetBytes = 1 << 20
        static let bytesMax = 2 << 20

        let object: Int
        let range: Range<Int64>
        /// Empty in the pack of a blob.
        let chunks: [Chunk]
    }

    static let bytesMax = 2 * LayerManifest.encodedBytesMax

    /// The encoded manifest of a layer; empty for a blob.
    var manifest: [UInt8] = []
    /// In the order of their objects and offsets.
    var frames: [Frame] = []

    package var encoded: [UInt8] {
        var writer = ByteWriter()
        writer.appendBlock(manifest)
        writer.append(list: frames) { writer, frame in
            for number in [frame.object, Int(frame.range.lowerBound), frame.range.count] { writer.appendVarint(number) }
            writer.append(list: frame.chunks) { writer, chunk in
                writer.append(chunk.digest)
                writer.appendVarint(chunk.length)
            }
        }
        return writer.bytes
    }

    /// Groups adjacent frames into ranges of about `bytes`, each of which takes one request.
    static func ranges(of frames: [Frame], bytes: Int64) -> [[Frame]] {
        frames.reduce(into: []) { ranges, frame in
            guard let first = ranges.last?.first, first.object == frame.object,
                ranges.last?.last?.range.upperBound == frame.range.lowerBound,
                frame.range.lowerBound - first.range.lowerBound < bytes
            else { return ranges.append([frame]) }
            ranges[ranges.count - 1].append(frame)
        }
    }
}

extension PackTable {
    package init(decoding bytes: [UInt8]) throws {
        var reader = ByteReader(bytes)
        manifest = try reader.readBlock("manifest", limit: LayerManifest.encodedBytesMax)
        frames = try reader.readList { reader in
            let (object, start) = (
                try reader.readVarint("object", limit: 1 << 20), try reader.readVarint("offset", limit: 1 << 30)
            )
            let range = Int64(start)..<Int64(start + (try reader.readVarint("length", limit: Frame.bytesMax)))
            let chunks = try reader.readList {
                Chunk(digest: try $0.readDigest(), length: try $0.readVarint("chunk", limit: Frame.bytesMax))
            }
            return Frame(object: object, range: range, chunks: chunks)
        }
        try reader.finish()
    }
}
