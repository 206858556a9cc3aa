import Foundation
import ImageSource
import Interfaces
import OCI
import Synchronization
import Testing

@testable import RemoteCache

/// Tests the `local` cache backend, which uses a directory on the client.
@Suite struct DirectoryCacheTests {
    /// An in-memory content store.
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

    @Test func `the documents of one cache are limited in total`() async throws {
        let store = Store()
        func add(_ bytes: [UInt8]) -> Descriptor {
            let digest = Digest.of(bytes)
            store.blobs.withLock { $0[digest] = bytes }
            return Descriptor(mediaType: MediaType.ociIndex, digest: digest, size: Int64(bytes.count))
        }
        let images = (UInt8(0)..<9).map { add([UInt8](repeating: $0, count: 4 << 20)) }
        let root = add([UInt8](try JSONEncoder().encode(ImageIndex(mediaType: MediaType.ociIndex, manifests: images))))
        let reader = ManifestCacheReader(blobs: SessionBlobs(store, name: "test")) { root }
        let error = await #expect(throws: RemoteCacheError.self) { try await reader.caches() }
        #expect(error?.description.contains("its documents exceed") == true)
    }

    @Test func `an exported cache is imported from the manifest named in the response`() async throws {
        let store = Store()
        let writer = DirectoryCacheWriter(store: store, layout: CacheTarget.Layout())
        let cache = ExchangedCache()
        // The descriptor that the client would write to index.json.
        let expected = try CacheManifest.documents(cache.config, blobs: cache.blobs, layout: CacheTarget.Layout())
        let reader = ManifestCacheReader(blobs: SessionBlobs(store, name: "test")) { expected.manifest.descriptor }
        let response = try await cache.exchange(writer, reader)
        let named = try expected.manifest.response
        #expect(response == named)
    }

    @Test func `a manifest with a digest mismatch is rejected`() async throws {
        let store = Store()
        let digest = Digest.of([1])
        store.blobs.withLock { $0[digest] = Array("{}".utf8) }
        let reader = ManifestCacheReader(blobs: SessionBlobs(store, name: "test")) {
            Descriptor(mediaType: MediaType.ociIndex, digest: digest, size: 2)
        }
        await #expect(throws: RemoteCacheError.digestMismatch(digest, backend: "test")) { try await reader.caches() }
    }
}
