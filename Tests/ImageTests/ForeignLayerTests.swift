import ClusterModel
import ContentStore
import OCI
import Testing

@testable import Exporters
@testable import ImageSource

/// Non-distributable layers.
@Suite struct ForeignLayerTests {
    private static func blob(_ mediaType: String, urls: [String]) -> Descriptor {
        var blob = Descriptor(mediaType: mediaType, digest: Digest.of("layer".utf8), size: 5)
        blob.urls = urls
        return blob
    }

    @Test(
        arguments: [
            (MediaType.dockerForeignLayer, false, MediaType.dockerForeignLayer, MediaType.dockerLayer),
            (
                MediaType.dockerForeignLayerGzip, true, MediaType.ociNondistributableLayerGzip,
                MediaType.ociLayerGzip
            ),
        ])
    func `a foreign layer stays foreign only with prefer-nondist-layers`(
        type: String, usesOCITypes: Bool, foreign: String, plain: String
    ) async throws {
        try await ImageFixture.with { node in
            var blob = Self.blob(type, urls: ["https://vendor.example/layer"])
            blob.annotations = ForeignLayer.annotations(of: blob)
            blob.annotations?[BlobOrigin.annotationPrefix + "registry.example"] = "base"
            blob.urls = nil
            var layer = LayerDescriptor(id: blob.digest, bytes: 5, diffID: blob.digest, blob: blob)
            layer.created = 1
            for keepsForeignLayers in [true, false] {
                let packer = LayerPacker(
                    loader: node.loader,
                    compression: LayerCompression(.gzip), isForced: false, usesOCITypes: usesOCITypes,
                    keepsForeignLayers: keepsForeignLayers)
                let packed = try #require(try await packer.pack(LayerChain([layer]), epoch: nil, base: []).first)
                #expect(packed.descriptor.mediaType == (keepsForeignLayers ? foreign : plain))
                #expect(packed.descriptor.urls == (keepsForeignLayers ? ["https://vendor.example/layer"] : nil))
                #expect(packed.descriptor.annotations == nil)
                #expect(ForeignLayer.isType(packed.descriptor.mediaType) == keepsForeignLayers)
                // In both cases the blob can be fetched on demand.
                #expect(packed.origins.map(\.urls) == [["https://vendor.example/layer"]])
            }
        }
    }

    @Test func `only well-formed HTTP URLs of limited length are kept for a foreign layer`() {
        let long = "https://vendor.example/" + String(repeating: "a", count: 4096)
        var blob = Self.blob(
            MediaType.dockerForeignLayer, urls: ["file:///etc/passwd", "https://a/b c", long, "http://a/b"])
        blob.annotations = ForeignLayer.annotations(of: blob)
        #expect(ForeignLayer.urls(of: blob) == ["http://a/b"])
        #expect(ForeignLayer.annotations(of: Self.blob(MediaType.dockerLayer, urls: [])).isEmpty)
    }
}
