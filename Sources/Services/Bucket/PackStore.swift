internal import ClusterModel
internal import ContentStore
internal import Glibc
internal import LayerTransfer
internal import OCI
internal import Snapshots
internal import Sodium
internal import Synchronization
internal import Tasks
internal import Transfer

/// Uploads and downloads layers and blobs as packs.
final class PackStore: Sendable {
    /// A pack has an object that is missing or differs from what was written.
    struct Damage: Error {
        let pack: UInt64
        let object: String
    }

    private static let framesPerObject = 16
    private static let uploadsMax = 3
    /// At this size, the time to the first byte is about that of the transfer.
    private static let rangeBytes: Int64 = 4 << 20
    /// The most earlier packs from which a layer takes chunks; a download reads the table of each.
    private static let basePacksMax = 15
    /// Bounds the cached tables by their size in the bucket.
    private static let cachedBytesMax = 8 << 20

    private let fingerprint: String
    private let objects: ObjectStore
    private let snapshots: SnapshotStore
    private let tables = Mutex<[(pack: Pack, table: PackTable)]>([])

    init(objects: ObjectStore, fingerprint: String, snapshots: SnapshotStore) {
        self.objects = objects
        self.snapshots = snapshots
        self.fingerprint = fingerprint
    }

    /// The start of the names of all its objects.
    var prefix: String { Self.prefix(fingerprint) }

    private static func prefix(_ fingerprint: String) -> String { "packs/\(IndexFile.format)-\(fingerprint)-" }

    static func name(_ pack: UInt64, _ object: Int, fingerprint: String) -> String {
        "\(prefix(fingerprint))\(String(pack, radix: 16)).\(object)"
    }

    func name(_ pack: UInt64, _ object: Int) -> String { Self.name(pack, object, fingerprint: fingerprint) }

    // MARK: Uploads

    /// Uploads a pinned layer, without the chunks of those packs of `base` that it would use at least half of.
    func upload(layer: Digest, base: [Pack]) async throws -> [Pack] {
        let known = try await base.concurrentMap { (pack: $0, table: try await self.table(of: $0)) }
        let (manifest, encoded, reused, frames) = try await Self.inBackground { [snapshots] in
            let manifest = try snapshots.manifest(of: layer)
            let chunks = ChunkTable(manifest).chunks
            var (missing, reused) = (Set(chunks.map(\.digest)), [Pack]())
            for (pack, table) in known.sorted(by: { $0.pack.bytes > $1.pack.bytes })
            where reused.count < Self.basePacksMax {
                let stored = table.frames.flatMap(\.chunks)
                let gain = stored.reduce(-table.manifest.count) {
                    $0 + (missing.contains($1.digest) ? $1.length : -$1.length)
                }
                guard gain > 0 else { continue }
                missing.subtract(stored.map(\.digest))
                reused.append(pack)
            }
            var (frames, bytes) = ([[ChunkTable.Chunk]](), Int.max)
            for chunk in chunks where missing.contains(chunk.digest) {
                if bytes >= PackTable.Frame.targetBytes {
                    frames.append([])
                    bytes = 0
                }
                frames[frames.count - 1].append(chunk)
                bytes += chunk.length
            }
            return (manifest, manifest.encoded(), reused, frames)
        }
        let pack = try await upload(frames.count, manifest: encoded) { [snapshots] in
            (
                try snapshots.read(frames[$0], of: manifest),
                frames[$0].map { .init(digest: $0.digest, length: $0.length) }
            )
        }
        return [pack] + reused
    }

    /// Uploads a blob that the caller has verified.
    func upload(blob: BlobReader) async throws -> Pack {
        let size = PackTable.Frame.targetBytes
        return try await upload((Int(blob.size) + size - 1) / size, manifest: []) {
            (try blob.bytes(at: Int64($0 * size), count: size), [])
        }
    }

    private func upload(
        _ frameCount: Int, manifest: [UInt8], read: @escaping @Sendable (Int) throws -> ([UInt8], [PackTable.Chunk])
    ) async throws -> Pack {
        let (id, secret) = (RandomBytes.seed(), RandomBytes.make(SealingKey.keyBytes))
        let (cipher, count) = (
            try FrameCipher(secret), max(1, (frameCount + Self.framesPerObject - 1) / Self.framesPerObject)
        )
        @Sendable func object(_ number: Int) async throws -> (bytes: [UInt8], frames: [PackTable.Frame]) {
            try await Self.inBackground {
                let coder = ZstdCoder()
                var (bytes, frames) = ([UInt8](), [PackTable.Frame]())
                for frame in (0..<frameCount).dropFirst(number * Self.framesPerObject).prefix(Self.framesPerObject) {
                    let ((plain, chunks), start) = (try read(frame), Int64(bytes.count))
                    bytes += try cipher.seal(plain, with: coder)
                    frames.append(.init(object: number, range: start..<Int64(bytes.count), chunks: chunks))
                }
                return (bytes, frames)
            }
        }
        let written = Mutex<[Int]>([])
        do {
            let rest = try await (1..<count).concurrentMap(limit: Self.uploadsMax) { [self] number in
                let (bytes, frames) = try await object(number)
                try await write(bytes, to: name(id, number))
                written.withLock { $0.append(number) }
                return frames
            }.flatMap(\.self)
            let first = try await object(0)
            let table = try await Self.inBackground {
                try cipher.seal(PackTable(manifest: manifest, frames: first.frames + rest).encoded)
            }
            try await write(first.bytes + table, to: name(id, 0))
            let range = Int64(first.bytes.count)..<Int64(first.bytes.count + table.count)
            return Pack(
                id: id, secret: secret, objectCount: count,
                bytes: rest.reduce(range.upperBound) { $0 + Int64($1.range.count) },
                tableRange: range, tableDigest: Digest.of(table))
        } catch {
            // The next attempt is another pack.
            try? await objects.delete(written.withLock(\.self).map { name(id, $0) })
            throw error
        }
    }

    /// Repeats a failed write once, because it would end the upload of a whole layer.
    private func write(_ bytes: [UInt8], to name: String) async throws {
        do { try await objects.write(name, bytes) } catch let error as BucketError where error.condition == .unreachable
        {
            try await objects.write(name, bytes)
        }
    }

    /// Runs work on a thread of its own with a low priority, which Linux applies to the calling thread alone.
    private static func inBackground<Value: Sendable>(
        _ work: @escaping @Sendable () throws -> Value
    ) async throws -> Value {
        try Task.checkCancellation()
        return try await BlockingThread.run {
            _ = nice(10)
            return try work()
        }
    }

    // MARK: Downloads

    /// Returns the verified manifest of a layer from its first pack.
    func manifest(of layer: Digest, in pack: Pack) async throws -> LayerManifest {
        let encoded = try await table(of: pack).manifest
        let manifest = try await BlockingThread.runPooled { try? LayerManifest(decoding: encoded) }
        guard let manifest, manifest.id == layer else { throw Damage(pack: pack.id, object: name(pack.id, 0)) }
        return manifest
    }

    /// Stores a layer, or a part of one, and downloads only the frames with chunks that no local layer has.
    func download(_ manifest: LayerManifest, from packs: [Pack], observer: PullObserver) async throws {
        try await LayerPuller(into: snapshots).pull(manifest, observer: observer, chargedTo: .current) {
            missing, sink in
            guard !missing.isEmpty else { return }
            let ranges = try await packs.concurrentMap { pack in
                let frames = try await self.table(of: pack).frames.filter {
                    $0.chunks.contains { missing[$0.digest] != nil }
                }
                return PackTable.ranges(of: frames, bytes: Self.rangeBytes).map { (pack, $0) }
            }
            _ = try await ranges.flatMap(\.self).concurrentMap(limit: ObjectStore.readsMax) { pack, frames in
                try await self.read(frames, of: pack) { frame, plain in
                    var (rest, wanted) = (plain[...], [(ordinal: Int, bytes: ArraySlice<UInt8>)]())
                    for chunk in frame.chunks {
                        if let ordinal = missing[chunk.digest] { wanted.append((ordinal, rest.prefix(chunk.length))) }
                        rest = rest.dropFirst(chunk.length)
                    }
                    guard try sink(wanted) else { throw CodecError.invalid(field: "chunk") }
                    observer.downloaded(Int64(plain.count))
                }
            }
        }
    }

    /// Passes the bytes of a blob to `sink` in order.
    func download(blob pack: Pack, to sink: ([UInt8]) throws -> Void) async throws {
        // A frame may expand a thousandfold, so the window is counted in frames.
        var rest = try await table(of: pack).frames[...]
        while case let window = rest.prefix(2 * Self.framesPerObject), !window.isEmpty {
            rest = rest.dropFirst(window.count)
            let ranges = PackTable.ranges(of: Array(window), bytes: Self.rangeBytes)
            for bytes in try await ranges.concurrentMap({ try await self.read($0, of: pack) { $1 } }).joined() {
                try sink(bytes)
            }
        }
    }

    private func table(of pack: Pack) async throws -> PackTable {
        if let known = tables.withLock({ $0.first { $0.pack == pack } }) { return known.table }
        let table = try await read(pack.tableRange, of: pack, object: 0) { bytes, cipher in
            guard Digest.of(bytes) == pack.tableDigest else { throw CodecError.invalid(field: "table") }
            return try PackTable(decoding: cipher.open(bytes[...], bytesMax: PackTable.bytesMax))
        }
        tables.withLock { tables in
            tables = tables.suffix(4 * Self.basePacksMax) + [(pack, table)]
            while tables.reduce(0, { $0 + $1.pack.tableRange.count }) > Self.cachedBytesMax { tables.removeFirst() }
        }
        return table
    }

    /// Downloads adjacent frames with one request.
    private func read<Value: Sendable>(
        _ frames: [PackTable.Frame], of pack: Pack,
        _ use: @escaping @Sendable (PackTable.Frame, [UInt8]) throws -> Value
    ) async throws -> [Value] {
        guard let first = frames.first, let last = frames.last else { return [] }
        return try await read(first.range.lowerBound..<last.range.upperBound, of: pack, object: first.object) {
            bytes, cipher in
            try frames.map { frame in
                let sealed = bytes.dropFirst(Int(frame.range.lowerBound - first.range.lowerBound)).prefix(
                    frame.range.count)
                return try use(frame, cipher.open(sealed, bytesMax: PackTable.Frame.bytesMax))
            }
        }
    }

    private func read<Value: Sendable>(
        _ range: Range<Int64>, of pack: Pack, object: Int,
        _ decode: @escaping @Sendable ([UInt8], FrameCipher) throws -> Value
    ) async throws -> Value {
        let damage = Damage(pack: pack.id, object: name(pack.id, object))
        guard let bytes = try await objects.read(damage.object, range) else { throw damage }
        do {
            return try await BlockingThread.runPooled { try decode(bytes, FrameCipher(pack.secret)) }
        } catch is CodecError { throw damage }
    }
}
