import ClusterModel
import Interfaces
import OCI
import SavedImages
import Testing

@Suite struct SavedImageUsageTests {
    @Test func `du counts each blob once, in a scope that contains all images with it`() throws {
        func image(_ repository: String, _ scope: String, _ blobs: [UInt8]) throws -> SavedImage {
            let blobs = blobs.map { Descriptor(mediaType: MediaType.ociLayer, digest: .of([$0]), size: Int64($0)) }
            return SavedImage(
                scope: try #require(CacheScope(scope)), repository: repository, tag: nil, root: blobs[0], blobs: blobs,
                build: "", isSecret: false, created: 0, expires: 0)
        }
        let images = try [
            image("app", "shop/a", [1, 2]), image("app", "shop/a", [1, 4]), image("web", "shop/b", [1, 8]),
        ]
        let blobs = ([1, 2, 4, 8, 16] as [UInt8]).map {
            CacheUsage(id: Digest.of([$0]).description, kind: "regular", size: Int64($0), created: 0)
        }
        let entries = blobs.foldingBlobs(of: images).sorted { $0.size < $1.size }
        #expect(
            entries.map { "\($0.size) \($0.scope) \($0.text)" } == [
                "1 shop saved images of app, web", "6 shop/a saved images of app", "8 shop/b saved images of web",
                "16 / ",
            ])
        #expect(entries.map(\.isInUse) == [true, true, true, false])
        // Saved images have their own quota, so they do not count toward the cache of a scope.
        #expect(DiskUsageReport(records: entries, freeBytes: 0).withSavedImagesInRoot.bytesByScope.isEmpty)
    }
}
