import Foundation
import ImageSource
import OCI
import Interfaces
import Synchronization
import Testing

@testable import RemoteCache

/// Caches in a directory that the client lends.
@Suite struct DirectoryCacheTests {
    /// Blobs in memory.
    private final class Store: SessionContentStore {
        private struct Sink: ByteSink {
            let store: Store
            let digest: Digest
            func write(_ bytes: [UInt8]) async throws {
                store.blobs.withLock { $0[digest, default: []] += bytes }
            }
        }

        let blobs = Mutex<[Digest: [UInt8]]>([:])

        func size(of digest: Digest) async throws -> Int64? { blobs.withLock { $0[digest].map { Int64($0.count) } } }

        func read(
            _ digest: Digest, from offset: Int64, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void
        ) async throws {
            try await piece(Array((blobs.withLock { $0[digest] } ?? []).dropFirst(Int(offset))))
        }

        func write(
            _ digest: Digest, size: Int64, name: String, _ body: @escaping @Sendable (any ByteSink) async throws -> Void
        ) async throws {
            try await body(Sink(store: self, digest: digest))
        }
    }

    @Test func `a cache comes back from the manifest that the response names`() async throws {
        let store = Store()
        let writer = DirectoryCacheWriter(store: store, layout: CacheTarget.Layout())
        let cache = ExchangedCache()
        // What the client would find in the index.json that it writes.
        let expected = try CacheManifest.documents(cache.config, blobs: cache.blobs, layout: CacheTarget.Layout())
        let reader = ManifestCacheReader(blobs: SessionBlobs(store, name: "test")) { expected.manifest.descriptor }
        let response = try await cache.exchange(writer, reader)
        let named = try expected.manifest.response
        #expect(response == named)
    }

    @Test func `a manifest with wrong bytes is refused`() async throws {
        let store = Store()
        let digest = Digest.of([1])
        store.blobs.withLock { $0[digest] = Array("{}".utf8) }
        let reader = ManifestCacheReader(blobs: SessionBlobs(store, name: "test")) {
            Descriptor(mediaType: MediaType.ociIndex, digest: digest, size: 2)
        }
        await #expect(throws: RemoteCacheError.digestMismatch(digest, backend: "test")) { try await reader.caches() }
    }
}
