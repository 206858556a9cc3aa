import ClusterModel
import Foundation
import GoFormats
import OCI
import Testing

@testable import Exporters

/// Adding an image's layer blobs to its provenance.
@Suite struct ProvenanceLayersTests {
    private struct Layer: Decodable { var digest: Digest }

    private let chain = LayerChain([1, 2].map { LayerDescriptor(id: Digest.of([$0]), bytes: 1) })
    private let blobs = [11, 12].map {
        Descriptor(mediaType: MediaType.ociLayerGzip, digest: Digest.of([$0]), size: 5)
    }

    /// Returns the layers of `predicate` after the blobs were added.
    private func layers(_ predicate: String, at place: [String]) throws -> [String: [[Digest]]] {
        var text = ProvenanceLayers(chain: chain, blobs: blobs).added(to: Array(predicate.utf8))
        for name in place + ["layers"] { text = try #require(RawJSONObject(text)?.members[name]) }
        return try JSONDecoder().decode([String: [[Layer]]].self, from: Data(text)).mapValues {
            $0.map { $0.map(\.digest) }
        }
    }

    @Test func `outputs whose layers are all in the image get their blobs, in both SLSA versions`() throws {
        let names = """
            {"step0:0": ["\(Digest.of([1]))"], "step1:0": ["\(Digest.of([1]))", "\(Digest.of([2]))"],
             "step2:0": ["\(Digest.of([3]))"]}
            """
        let details = #"{"vcs": {"a": "b"}, "peerbuild_layers": \#(names), "layers": {"step2:0": [[]]}}"#
        let wanted = [
            "step0:0": [[blobs[0].digest]], "step1:0": [[blobs[0].digest, blobs[1].digest]], "step2:0": [[]],
        ]
        let new = #"{"runDetails": {"metadata": {"buildkit_metadata": \#(details)}}}"#
        #expect(try layers(new, at: ["runDetails", "metadata", "buildkit_metadata"]) == wanted)
        let name = "https://mobyproject.org/buildkit@v1#metadata"
        #expect(try layers(#"{"metadata": {"\#(name)": \#(details)}}"#, at: ["metadata", name]) == wanted)
    }

    @Test(arguments: ["{}", "[1]", "", #"{"runDetails":{"metadata":{"buildkit_metadata":{"vcs":{}}}}}"#])
    func `a predicate without layers is unchanged`(predicate: String) {
        let text = Array(predicate.utf8)
        #expect(ProvenanceLayers(chain: chain, blobs: blobs).added(to: text) == text)
    }
}
