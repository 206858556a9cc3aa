/// The messages between a holder and a puller of a layer, one per stream message.
///
/// ```
/// layer   puller → holder   getManifest
///         holder → puller   manifest    the manifest's size; packs with its bytes follow, numbered from 0
///         puller → holder   want        requests one pack: a request number and ranges of chunk ordinals
///         holder → puller   pack        the request number and the concatenated chunks, possibly compressed
///                           part        the continuation of a pack
///         puller → holder   getOutline  requests the pieces of chunks: a request number and ranges of ordinals
///         holder → puller   outline     the request number and the pieces of those chunks
///         puller → holder   wantPieces  requests one pack of pieces: the same ranges, and ranges of pieces
///         puller → holder   wantPatch   like want, with extents of an older layer as the pack's zstd prefix
///         holder → puller   noBase      replaces that pack if the holder lacks the older layer
///                           failure     the reason why the holder cannot serve
/// both    holder → puller   waiting     the holder is busy; repeated before the first response, never after it
/// ```
package enum TransferMessage: Sendable, Hashable {
    case part(ArraySlice<UInt8>)
    case getManifest
    case manifest(total: Int64)
    case want(request: Int, [Range<Int>])
    case pack(Pack)
    case getOutline(request: Int, [Range<Int>])
    case outline(request: Int, [ChunkOutline.Piece])
    case wantPieces(request: Int, [Range<Int>], pieces: [Range<Int>])
    case wantPatch(request: Int, [Range<Int>], PatchBase)
    case noBase(request: Int)
    case failure(String)
    case waiting

    /// The encoding of a pack's bytes.
    package enum Coding: UInt8, Sendable, Hashable {
        case plain = 0
        /// One zstd frame.
        case zstd
    }

    /// The first message of a pack.
    package struct Pack: Sendable, Hashable {
        package var request: Int
        package var coding: Coding
        /// The total size of the chunks.
        package var plainBytes: Int
        /// The size on the wire, at most `plainBytes`.
        package var encodedBytes: Int
        /// The first part of the encoded bytes.
        package var bytes: ArraySlice<UInt8>

        package init(request: Int, coding: Coding, plainBytes: Int, encodedBytes: Int, bytes: ArraySlice<UInt8>) {
            self.request = request
            self.coding = coding
            self.plainBytes = plainBytes
            self.encodedBytes = encodedBytes
            self.bytes = bytes
        }
    }

    /// The maximum payload of one message, which bounds how long control messages of other streams wait.
    package static let payloadBytesMax = 248 << 10
    /// The maximum total size of one request's chunks.
    ///
    /// It bounds the memory of both sides, and is large enough for efficient compression and disk I/O.
    package static let packBytesMax = 4 << 20
    /// The maximum number of ranges per request, which suffices for a pack of every second 40-byte file.
    package static let rangesMax = 16_384
    /// The limit of request numbers and chunk ordinals, which suffices for the largest manifest.
    package static let ordinalsMax = 1 << 24
    private static let failureBytesMax = 4_096

    private enum Tag: UInt8 {
        case part = 2
        case failure = 6
        case getManifest, manifest, want, pack, getOutline, outline, wantPieces, waiting, wantPatch, noBase
    }

    package func encoded() -> [UInt8] {
        var writer = CanonicalWriter()
        func begin(_ tag: Tag, _ request: Int, _ ranges: [Range<Int>]? = nil) {
            writer.append(tag.rawValue)
            writer.append(number: UInt64(request))
            if let ranges { Self.encode(ranges, into: &writer) }
        }
        switch self {
        case .part(let bytes):
            writer.append(Tag.part.rawValue)
            writer.append(bytes)
        case .getManifest: writer.append(Tag.getManifest.rawValue)
        case .manifest(let total):
            writer.append(Tag.manifest.rawValue)
            writer.append(number: UInt64(total))
        case .want(let request, let ranges): begin(.want, request, ranges)
        case .getOutline(let request, let ranges): begin(.getOutline, request, ranges)
        case .outline(let request, let pieces):
            begin(.outline, request)
            writer.append(number: UInt64(pieces.count))
            for piece in pieces {
                writer.append(number: UInt64(piece.length))
                withUnsafeBytes(of: piece.key.bigEndian) { writer.append($0) }
            }
        case .wantPieces(let request, let ranges, let pieces):
            begin(.wantPieces, request, ranges)
            Self.encode(pieces, into: &writer)
        case .wantPatch(let request, let ranges, let base):
            begin(.wantPatch, request, ranges)
            base.encode(into: &writer)
        case .noBase(let request): begin(.noBase, request)
        case .pack(let pack):
            begin(.pack, pack.request)
            writer.append(pack.coding.rawValue)
            writer.append(number: UInt64(pack.plainBytes))
            writer.append(number: UInt64(pack.encodedBytes))
            writer.append(pack.bytes)
        case .failure(let reason):
            writer.append(Tag.failure.rawValue)
            writer.append(Array(reason.utf8.prefix(Self.failureBytesMax)))
        case .waiting: writer.append(Tag.waiting.rawValue)
        }
        return writer.bytes
    }

    /// Decodes a peer's message, whose size the stream has bounded.
    ///
    /// Payloads share the memory of `bytes`.
    package init(decoding bytes: [UInt8]) throws(TransferError) {
        do throws(ManifestError) {
            var reader = CanonicalReader(bytes)
            guard let tag = Tag(rawValue: try reader.byte()) else { throw .unknownFormat }
            switch tag {
            case .part: self = .part(try reader.take(reader.remaining))
            case .getManifest: self = .getManifest
            case .manifest: self = .manifest(total: Int64(clamping: try reader.number()))
            case .want: self = .want(request: try Self.request(&reader), try Self.ranges(&reader))
            case .getOutline: self = .getOutline(request: try Self.request(&reader), try Self.ranges(&reader))
            case .outline: self = .outline(request: try Self.request(&reader), try Self.pieces(&reader))
            case .wantPieces:
                self = .wantPieces(
                    request: try Self.request(&reader), try Self.ranges(&reader), pieces: try Self.ranges(&reader))
            case .wantPatch:
                self = .wantPatch(
                    request: try Self.request(&reader), try Self.ranges(&reader), try PatchBase(from: &reader))
            case .noBase: self = .noBase(request: try Self.request(&reader))
            case .pack: self = try .pack(Self.pack(&reader))
            case .failure:
                let text = try reader.take(min(reader.remaining, Self.failureBytesMax))
                self = .failure(String(decoding: text, as: UTF8.self))
            case .waiting: self = .waiting
            }
            guard reader.remaining == 0 else { throw .trailingBytes(reader.remaining) }
        } catch { throw .malformedMessage("\(error)") }
    }

    private static func encode(_ ranges: [Range<Int>], into writer: inout CanonicalWriter) {
        writer.append(number: UInt64(ranges.count))
        var position = 0
        for range in ranges {
            writer.append(number: UInt64(range.lowerBound - position))
            writer.append(number: UInt64(range.count))
            position = range.upperBound
        }
    }

    private static func request(_ reader: inout CanonicalReader) throws(ManifestError) -> Int {
        Int(try reader.number(atMost: UInt64(ordinalsMax)))
    }

    private static func ranges(_ reader: inout CanonicalReader) throws(ManifestError) -> [Range<Int>] {
        var ranges: [Range<Int>] = []
        var position = 0
        for _ in 0..<Int(try reader.number(atMost: UInt64(rangesMax))) {
            let start = position + Int(try reader.number(atMost: UInt64(ordinalsMax)))
            position = start + Int(try reader.number(atMost: UInt64(ordinalsMax)))
            ranges.append(start..<position)
        }
        return ranges
    }

    private static func pieces(_ reader: inout CanonicalReader) throws(ManifestError) -> [ChunkOutline.Piece] {
        let count = Int(try reader.number(atMost: UInt64(ChunkOutline.piecesMax)))
        var pieces: [ChunkOutline.Piece] = []
        // A piece takes at least nine bytes.
        pieces.reserveCapacity(min(count, reader.remaining / 9 + 1))
        for _ in 0..<count {
            let length = Int(try reader.number(atMost: UInt64(ChunkOutline.pieceBytesMax)))
            let key = try reader.take(8).reduce(UInt64(0)) { $0 << 8 | UInt64($1) }
            pieces.append(ChunkOutline.Piece(length: length, key: key))
        }
        return pieces
    }

    private static func pack(_ reader: inout CanonicalReader) throws(ManifestError) -> Pack {
        let request = try request(&reader)
        let start = reader.position
        guard let coding = Coding(rawValue: try reader.byte()) else {
            throw .notCanonical("a pack has an unknown coding", atByte: start)
        }
        let plain = Int(try reader.number(atMost: UInt64(packBytesMax)))
        let encoded = Int(try reader.number(atMost: UInt64(plain)))
        return Pack(
            request: request, coding: coding, plainBytes: plain, encodedBytes: encoded,
            bytes: try reader.take(reader.remaining))
    }
}
