internal import ClusterModel
internal import OCI
internal import Snapshots
internal import Synchronization
internal import Transfer

/// The encoded messages of a pack.
struct OutgoingPack: Sendable {
    var messages: [[UInt8]]
    var bytes: Int
    var contentBytes: Int
}

/// Builds the packs of a layer for one stream.
final class OutgoingPacker: Sendable {
    private let id: Digest
    private let store: SnapshotStore
    private let served = Mutex<ServedChunks?>(nil)
    private let coder = ZstdCoder()
    private let choice = Mutex(CompressionPolicy())
    /// Half of a manifest's bytes are digests, so higher levels gain nothing.
    private static let manifestLevel: Int32 = 1
    /// The level affects only how zstd encodes a patch's matches; `PatchSearch` finds them.
    private static let patchLevel: Int32 = 1

    init(_ id: Digest, of store: SnapshotStore) {
        self.id = id
        self.store = store
    }

    func replies(to message: TransferMessage) throws -> [OutgoingPack] {
        switch message {
        case .getManifest: try manifestMessages()
        case .want(let request, let ranges): [try pack(request, ranges)]
        case .getOutline(let request, let ranges): [try outline(request, ranges)]
        case .wantPieces(let request, let ranges, let wanted): [try pieces(request, ranges, wanted)]
        case .wantPatch(let request, let ranges, let base): [try patch(request, ranges, base)]
        default: throw TransferError.unexpectedMessage("a message that only a holder may send")
        }
    }

    /// Returns the manifest as stored on disk, so that both sides can decode it in parallel.
    func manifestMessages() throws -> [OutgoingPack] {
        let encoded: [UInt8] = try store.encodedManifest(of: id)
        let head = TransferMessage.manifest(total: Int64(encoded.count)).encoded()
        var messages = [OutgoingPack(messages: [head], bytes: 0, contentBytes: 0)]
        for start in stride(from: 0, to: encoded.count, by: TransferMessage.packBytesMax) {
            let part = encoded[start...].prefix(TransferMessage.packBytesMax)
            messages.append(try encode(messages.count - 1, part, level: Self.manifestLevel, contentBytes: 0))
        }
        return messages
    }

    /// Builds the chunk table ahead of the first request.
    func prepare() throws { _ = try chunks() }

    private func chunks() throws -> ServedChunks {
        try served.withLock { served in
            if let served { return served }
            let value = ServedChunks(try store.manifest(of: id))
            served = value
            return value
        }
    }

    func pack(_ request: Int, _ ranges: [Range<Int>]) throws -> OutgoingPack {
        let served = try chunks()
        let chunks = try served.wanted(ranges)
        let bytes = chunks.reduce(0) { $0 + $1.length }
        var reader = ChunkReader(served.manifest, in: store)
        guard let level = choice.withLock({ $0.nextLevel() }) else {
            let head = Self.head(request, .plain, plain: bytes, encoded: bytes)
            let messages = try reader.messages(of: chunks, bytesMax: TransferMessage.payloadBytesMax) {
                $0 == 0 ? head : Self.partHead
            }
            return OutgoingPack(messages: messages, bytes: bytes, contentBytes: bytes)
        }
        return try coder.encode(bytes, level: level) { buffer in
            try reader.read(chunks, into: buffer)
        } use: { plain, frame in
            outgoing(request, plain, frame, isTried: true, contentBytes: bytes)
        }
    }

    /// Returns a pack compressed with `base` as its prefix, or a message that the base is missing.
    func patch(_ request: Int, _ ranges: [Range<Int>], _ base: PatchBase) throws -> OutgoingPack {
        let served = try chunks()
        let chunks = try served.wanted(ranges)
        let bytes = chunks.reduce(0) { $0 + $1.length }
        var reader = ChunkReader(served.manifest, in: store)
        do {
            return try coder.encode(bytes, level: Self.patchLevel, prefixBytes: base.bytes) { buffer in
                guard store.read(base, into: .init(rebasing: buffer[..<base.bytes])) else { throw MissingBase() }
                try reader.read(chunks, into: .init(rebasing: buffer[base.bytes...]))
            } use: { plain, frame in
                let encoded = frame ?? plain
                return Self.outgoing(
                    request, frame == nil ? .plain : .zstd, encoded, of: plain.count, content: encoded.count)
            }
        } catch is MissingBase {
            return OutgoingPack(
                messages: [TransferMessage.noBase(request: request).encoded()], bytes: 0, contentBytes: 0)
        }
    }

    private struct MissingBase: Error {}

    /// Returns the list of pieces of the given chunks.
    func outline(_ request: Int, _ ranges: [Range<Int>]) throws -> OutgoingPack {
        var pieces: [ChunkOutline.Piece] = []
        _ = try outlined(ranges) { pieces += ChunkOutline.pieces(of: $0) }
        let message = TransferMessage.outline(request: request, pieces).encoded()
        return OutgoingPack(messages: [message], bytes: message.count, contentBytes: 0)
    }

    /// Returns the wanted pieces of the given chunks.
    func pieces(_ request: Int, _ ranges: [Range<Int>], _ wanted: [Range<Int>]) throws -> OutgoingPack {
        var lengths: [Int] = []
        let plain = try outlined(ranges) { lengths += ChunkOutline.lengths(of: $0) }
        var bytes: [UInt8] = []
        for stretch in try ServedChunks.extents(of: wanted, lengths: lengths) { bytes += plain[stretch] }
        return try encode(request, bytes[...], level: choice.withLock { $0.nextLevel() }, contentBytes: bytes.count)
    }

    /// Passes each requested chunk to `body`, and returns all of them concatenated.
    private func outlined(_ ranges: [Range<Int>], _ body: (UnsafeRawBufferPointer) -> Void) throws -> [UInt8] {
        let served = try chunks()
        let chunks = try served.outlined(ranges)
        var reader = ChunkReader(served.manifest, in: store)
        let bytesMax = chunks.reduce(0) { $0 + $1.length }
        let plain = try reader.messages(of: chunks, bytesMax: bytesMax) { _ in [] }[0]
        plain.withUnsafeBytes { bytes in
            var start = 0
            for chunk in chunks {
                body(UnsafeRawBufferPointer(rebasing: bytes[start..<start + chunk.length]))
                start += chunk.length
            }
        }
        return plain
    }

    /// Records the measurements of a sent pack; `linkRate` is nil if the stream does not know it.
    ///
    /// `seconds` is the time of the send, and `idleSeconds` the time between the previous send and this one.
    func sent(_ outgoing: OutgoingPack, seconds: Double, idleSeconds: Double, linkRate: LinkRate?) {
        guard outgoing.contentBytes > 0 else { return }
        choice.withLock { choice in
            choice.carried(outgoing.bytes, seconds: seconds + idleSeconds)
            if let linkRate {
                choice.measured(linkRate: linkRate.bytesPerSecond, isLowerBound: linkRate.isLowerBound)
            } else {
                choice.sent(outgoing.bytes, seconds: seconds)
            }
        }
    }

    private static let partHead = TransferMessage.part([]).encoded()

    private static func head(
        _ request: Int, _ coding: TransferMessage.Coding, plain: Int, encoded: Int
    ) -> [UInt8] {
        TransferMessage.pack(
            .init(request: request, coding: coding, plainBytes: plain, encodedBytes: encoded, bytes: [])
        ).encoded()
    }

    private func encode(
        _ request: Int, _ plain: ArraySlice<UInt8>, level: Int32?, contentBytes: Int
    ) throws -> OutgoingPack {
        try coder.encode(plain.count, level: level) { buffer in
            buffer.copyBytes(from: plain)
        } use: { plain, frame in
            outgoing(request, plain, frame, isTried: level != nil, contentBytes: contentBytes)
        }
    }

    /// Builds the messages of a pack; `frame` is used only if it is enough shorter than `plain` to be worth
    /// decompressing.
    ///
    /// `isTried` without a frame means that the bytes are incompressible.
    private func outgoing(
        _ request: Int, _ plain: UnsafeRawBufferPointer, _ frame: UnsafeRawBufferPointer?, isTried: Bool,
        contentBytes: Int
    ) -> OutgoingPack {
        var encoded = plain
        var coding = TransferMessage.Coding.plain
        if isTried {
            let isWorthIt = choice.withLock { $0.compressed(from: plain.count, to: frame?.count ?? plain.count) }
            if isWorthIt, let frame {
                encoded = frame
                coding = .zstd
            }
        }
        return Self.outgoing(request, coding, encoded, of: plain.count, content: contentBytes)
    }

    private static func outgoing(
        _ request: Int, _ coding: TransferMessage.Coding, _ encoded: UnsafeRawBufferPointer, of plainBytes: Int,
        content contentBytes: Int
    ) -> OutgoingPack {
        var messages: [[UInt8]] = []
        var position = 0
        repeat {
            let end = min(encoded.count, position + TransferMessage.payloadBytesMax)
            var message =
                position == 0
                ? Self.head(request, coding, plain: plainBytes, encoded: encoded.count) : Self.partHead
            message.reserveCapacity(message.count + end - position)
            message += encoded[position..<end]
            messages.append(message)
            position = end
        } while position < encoded.count
        return OutgoingPack(messages: messages, bytes: encoded.count, contentBytes: contentBytes)
    }
}
