internal import Cluster
package import ClusterModel
internal import Foundation
package import Interfaces
internal import OCI

/// The encoding of an entry on disk and between nodes.
extension HistoryEntry {
    private static let version: UInt8 = 1
    /// The version of an entry outside the root scope, which ends with the scope.
    private static let scopedVersion: UInt8 = 2
    /// The highest version that this program reads.
    package static var newestVersion: UInt8 { scopedVersion }
    /// More than any valid scope has.
    private static let scopeBytesMax = 1_024
    private static let (deletedFlag, pinnedFlag, completedFlag) = (UInt8(1), UInt8(2), UInt8(4))

    /// Encodes the entry after one byte of format version.
    package func encoded() -> [UInt8] {
        var writer = ByteWriter(capacity: document.count + 128 + blobs.count * 40)
        writer.append(scope.isRoot ? Self.version : Self.scopedVersion)
        writer.append(
            (isDeleted ? Self.deletedFlag : 0) | (isPinned ? Self.pinnedFlag : 0)
                | (completed == nil ? 0 : Self.completedFlag))
        writer.append(text: reference)
        writer.append(UInt64(max(0, created)))
        writer.append(UInt64(max(0, completed ?? 0)))
        writer.append(UInt32(max(0, generation)))
        writer.appendVarint(blobs.count)
        for blob in blobs {
            writer.append(contentsOf: blob.digest.bytes)
            writer.append(UInt64(max(0, blob.size)))
        }
        writer.appendBlock(document)
        if !scope.isRoot { writer.appendBlock(Array(scope.path.utf8)) }
        return writer.bytes
    }

    /// Decodes an entry from a peer or from disk, and checks every length.
    package init(decoding bytes: [UInt8]) throws(CodecError) {
        var reader = ByteReader(bytes)
        let version = try reader.read(UInt8.self)
        guard version == Self.version || version == Self.scopedVersion else { throw .invalid(field: "version") }
        let flags = try reader.read(UInt8.self)
        let reference = try reader.readText("reference", limit: Self.referenceBytesMax)
        guard !reference.isEmpty else { throw .invalid(field: "reference") }
        self.init(reference: reference, created: try Self.number(&reader, "created"))
        let completed = try Self.number(&reader, "completed")
        self.completed = flags & Self.completedFlag == 0 ? nil : completed
        isDeleted = flags & Self.deletedFlag != 0
        isPinned = flags & Self.pinnedFlag != 0
        guard let generation = Int32(exactly: try reader.read(UInt32.self)) else {
            throw .outOfRange(field: "generation")
        }
        self.generation = generation
        for _ in 0..<(try reader.readVarint("blobs", limit: Self.blobsMax)) {
            blobs.append(HistoryBlob(digest: try reader.readDigest(), size: try Self.number(&reader, "size")))
        }
        document = try reader.readBlock("document", limit: Self.documentBytesMax)
        if version == Self.scopedVersion {
            let path = String(decoding: try reader.readBlock("scope", limit: Self.scopeBytesMax), as: UTF8.self)
            guard let scope = CacheScope(path), !scope.isRoot else { throw .invalid(field: "scope") }
            self.scope = scope
        }
        try reader.finish()
    }

    /// Packs entries into as few responses as fit the message limit.
    static func responses(of entries: [HistoryEntry]) -> [HistoryResponse] {
        var responses: [HistoryResponse] = []
        var bytes = Int.max
        for entry in entries {
            // The largest entry still fits after this many bytes.
            if bytes >= PeerStreamLimits.messageBytesMax / 4 {
                responses.append(HistoryResponse())
                bytes = 0
            }
            let encoded = entry.encoded()
            responses[responses.count - 1].entries.append(Data(encoded))
            bytes += encoded.count + 4
        }
        return responses
    }

    /// Unpacks a response, and skips entries that cannot be decoded.
    static func entries(in response: HistoryResponse) -> [HistoryEntry] {
        response.entries.compactMap { try? HistoryEntry(decoding: [UInt8]($0)) }
    }

    private static func number(_ reader: inout ByteReader, _ field: String) throws(CodecError) -> Int64 {
        guard let number = Int64(exactly: try reader.read(UInt64.self)) else { throw .outOfRange(field: field) }
        return number
    }
}
