import Foundation
import HTTP
import ImageSource
import OCI
import Synchronization
import Testing

@testable import RemoteCache

/// A two-layer cache for round trips through a backend.
struct ExchangedCache {
    static let low = Array("the lower layer".utf8)
    static let high = Array("the upper layer".utf8)

    let config: CacheConfig
    let blobs: [Digest: Descriptor]

    init() {
        let (low, high) = (Digest.of(Self.low), Digest.of(Self.high))
        config = CacheConfig(
            layers: [.init(blob: low, parent: nil), .init(blob: high, parent: 0)],
            records: [
                .init(digest: Digest.of([1]), results: [.init(layer: 0, created: 1_700_000_000_000_000_000)]),
                .init(digest: Digest.of([2]), inputs: [[.init(link: 0)]], results: [.init(layer: 1, created: nil)]),
            ])
        blobs = Dictionary(
            uniqueKeysWithValues: [Self.low, Self.high].map { bytes in
                var blob = Descriptor(
                    mediaType: MediaType.ociLayerGzip, digest: Digest.of(bytes), size: Int64(bytes.count))
                blob.annotations = [
                    ImportedCache.diffIDAnnotation: Digest.of(bytes + [0]).description,
                    ImportedCache.createdAnnotation: "2026-01-02T03:04:05.6Z",
                ]
                return (blob.digest, blob)
            })
    }

    /// Writes the cache, reads it back and compares the two.
    func exchange(_ writer: any CacheWriter, _ reader: any CacheReader) async throws -> [String: String] {
        let reads = Mutex(0)
        for bytes in [Self.low, Self.high] {
            let blob = try #require(blobs[Digest.of(bytes)])
            #expect(try await !writer.has(blob))
            for _ in 0..<2 {
                try await writer.write(blob) {
                    reads.withLock { $0 += 1 }
                    return HTTPBody(bytes)
                }
            }
            #expect(try await writer.has(blob))
        }
        #expect(reads.withLock(\.self) == 2, "each blob is sent once")
        let response = try await writer.finish(config, blobs: blobs)
        let found = try #require(try await reader.caches().first)
        #expect(found.config.records == config.records)
        #expect(found.config.layers.map(\.blob) == config.layers.map(\.blob))
        let layers = try #require(found.results(ofRecord: 1).first).layers
        #expect(layers.map(\.digest) == [Digest.of(Self.low), Digest.of(Self.high)])
        #expect(layers.map(\.diffID) == [Digest.of(Self.low + [0]), Digest.of(Self.high + [0])])
        #expect(layers.map(\.created) == [1_767_323_045_600_000_000, 1_767_323_045_600_000_000])
        let bytes = Mutex<[UInt8]>([])
        try await reader.read(layers[1]) { piece in bytes.withLock { $0 += piece } }
        #expect(bytes.withLock(\.self) == Self.high)
        return response
    }
}
