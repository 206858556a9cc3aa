internal import ClusterModel
internal import OCI
internal import Tasks
internal import Transfer

/// Reads single chunks of layers from their holders, beside the pull of these layers and without storing them.
actor RemoteChunks {
    /// A request has about this many bytes of adjacent chunks: a program that reads a file often reads its neighbours.
    private static let blockBytes = 128 << 10
    private static let cachedBytesMax = 16 << 20
    /// The pull transfers these bytes again, so they are limited to the layers' size divided by this.
    private static let budgetDivisor: Int64 = 8
    /// An open stream takes one of its holder's transfer slots.
    private static let idleTimeout = Duration.milliseconds(500)

    private final class Layer {
        let chunks: [ChunkTable.Chunk]
        /// The ordinals that are requested together with each chunk.
        private(set) var blocks: [Digest: Range<Int>] = [:]
        /// The stream belongs to the first; one that fails is removed.
        var holders: [LayerHolder]
        var idle: (stream: any PeerStream, since: ContinuousClock.Instant)?

        init(_ manifest: LayerManifest, holders: [LayerHolder]) {
            (chunks, self.holders) = (ChunkTable(manifest).chunks, holders)
            var (start, bytes) = (0, 0)
            for (ordinal, chunk) in chunks.enumerated() {
                bytes += chunk.length
                guard bytes >= RemoteChunks.blockBytes || ordinal == chunks.count - 1 else { continue }
                for member in chunks[start...ordinal] { blocks[member.digest] = start..<ordinal + 1 }
                (start, bytes) = (ordinal + 1, 0)
            }
        }
    }

    private let sources: StreamedChain.Sources
    private let requests = KeyedLock<Digest>()
    private var layers: [Digest: Layer] = [:]
    private var cache = FIFOCache<ArraySlice<UInt8>>(costMax: cachedBytesMax)
    private var budget: Int64

    init(ofBytes bytes: Int64, from sources: StreamedChain.Sources) {
        (self.sources, budget) = (sources, bytes / Self.budgetDivisor)
    }

    /// Returns a verified chunk; nil if the budget is spent, or if no holder sends it.
    ///
    /// - Throws: `CancellationError`.
    func chunk(_ digest: Digest, of manifest: LayerManifest) async throws -> ArraySlice<UInt8>? {
        if let known = cache[digest] { return known }
        let lock = requests.request(manifest.id)
        defer { lock.release() }
        try await lock.wait()
        let layer = layers[manifest.id] ?? Layer(manifest, holders: sources.holders(manifest.id).filter(\.isKnown))
        layers[manifest.id] = layer
        let observer = sources.observer(manifest.id)
        while cache[digest] == nil, budget > 0, let holder = layer.holders.first, let block = layer.blocks[digest] {
            var opened = layer.idle.take()?.stream
            do {
                let stream = if let opened { opened } else { try await holder.open() }
                opened = stream
                let pack = try await fetch(layer.chunks[block], of: manifest, on: stream)
                observer.received(holder.id, Int64(pack.plainBytes), Int64(pack.encodedBytes))
                layer.idle = (stream, .now)
            } catch {
                opened?.reset()
                try Task.checkCancellation()
                layer.holders.removeFirst()
                if (error as? TransferError)?.isProtocolViolation == true { observer.sentCorruptData(holder.id) }
                observer.failed(holder.id, "\(error)")
            }
        }
        return cache[digest]
    }

    private func fetch(
        _ chunks: ArraySlice<ChunkTable.Chunk>, of manifest: LayerManifest, on stream: any PeerStream
    ) async throws -> ReceivedPack {
        let (limits, length) = (TransferLimits(), chunks.reduce(0) { $0 + $1.length })
        budget -= Int64(length)
        let pack = try await withStallGuard(on: stream, limits, failure: .stalled(limits)) { reportProgress in
            try await stream.send(TransferMessage.want(request: 0, [chunks.indices]).encoded())
            var messages = HolderMessageReader(stream, reportProgress)
            guard let pack = try await messages.pack(0, bytes: length) else { throw TransferError.endedEarly }
            return pack
        }
        var rest = ReceivedPack.concatenated(try pack.plainParts())[...]
        for chunk in chunks {
            let bytes = rest.prefix(chunk.length)
            rest = rest.dropFirst(chunk.length)
            guard bytes.withUnsafeBytes({ Digest.of($0) }) == chunk.digest else {
                throw TransferError.chunkMismatch(
                    path: manifest.entries[chunk.location.entry].displayPath, expected: chunk.digest)
            }
            cache.insert(bytes, as: chunk.digest, cost: chunk.length)
        }
        return pack
    }

    /// Closes idle streams until it is cancelled, and then all of them.
    func closeIdleStreams() async {
        repeat {
            try? await Task.sleep(for: Self.idleTimeout)
            for layer in layers.values {
                guard let idle = layer.idle, Task.isCancelled || idle.since < .now - Self.idleTimeout else { continue }
                layer.idle.take()?.stream.reset()
            }
        } while !Task.isCancelled
    }
}
