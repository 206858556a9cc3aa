import Foundation
import OCI
import Testing

@testable import Exporters
@testable import ImageSource

/// Ambiguous image documents and invalid numbers.
@Suite struct MalformedImageTests {
    /// Documents in memory.
    private struct Documents: BlobProvider {
        var all: [Digest: [UInt8]] = [:]
        var name: String { "host/image:1" }
        var layerAnnotations: [String: String] { [:] }

        mutating func add(_ text: String) -> Descriptor {
            let bytes = Array(text.utf8)
            let digest = Digest.of(bytes)
            all[digest] = bytes
            return Descriptor(mediaType: MediaType.ociManifest, digest: digest, size: Int64(bytes.count))
        }

        func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] {
            try #require(all[descriptor.digest])
        }

        func read(_ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void) async throws {}
    }

    private static let part = #"{"mediaType":"x","size":2,"digest":"\#(Digest.of("{}".utf8))"}"#
    private static let negative = #"{"mediaType":"x","size":-2,"digest":"\#(Digest.of("{}".utf8))"}"#

    @Test(arguments: [
        (#"{"schemaVersion":2,"config":\#(part),"layers":[],"manifests":[\#(part)]}"#, "both an index and a manifest"),
        (#"{"schemaVersion":2}"#, "neither an index nor a manifest"),
        (#"{"schemaVersion":1,"fsLayers":[]}"#, "schema version 1"),
        (
            #"{"schemaVersion":2,"mediaType":"\#(MediaType.ociIndex)","config":\#(part),"layers":[]}"#,
            "its media type \(MediaType.ociIndex) does not match its content"
        ),
        (#"{"schemaVersion":2,"config":\#(part),"layers":[\#(negative)]}"#, "a size of -2 bytes"),
        (#"{"schemaVersion":2,"manifests":[\#(negative)]}"#, "a size of -2 bytes"),
        (
            #"{"schemaVersion":2,"manifests":[\#(negative.replacing("-2", with: "\(Int64.max)"))]}"#,
            "a size of \(Int64.max) bytes"
        ),
        (#"{"schemaVersion":2,"config":\#(part)}"#, "ImageManifest expected"),
        (#"{"schemaVersion":2,"config":7,"layers":[]}"#, "ImageManifest expected"),
        ("[]", "DocumentKind expected"), ("", "DocumentKind expected"),
    ])
    func `a malformed document is rejected with the image, digest and reason`(text: String, reason: String) async throws
    {
        try await ImageFixture.with { node in
            var documents = Documents()
            let root = documents.add(text)
            let error = await #expect(throws: ImageError.self) {
                _ = try await node.loader.load(root, for: .host, from: documents)
            }
            let errorMessage = try #require(error?.description)
            #expect(
                errorMessage.hasPrefix("host/image:1: \(root.digest) is not a valid image: ")
                    && errorMessage.contains(reason),
                "\(errorMessage)")
        }
    }

    @Test func `nested indexes are searched for the platform, to a bounded depth`() async throws {
        try await ImageFixture.with { node in
            var documents = Documents()
            let config = documents.add("{}")
            #expect(config.digest == Digest.of("{}".utf8))
            let manifest = documents.add(#"{"schemaVersion":2,"config":\#(Self.part),"layers":[]}"#)
            func index(_ entries: [Descriptor]) throws -> Descriptor {
                let json = try JSONEncoder().encode(ImageIndex(mediaType: MediaType.ociIndex, manifests: entries))
                var descriptor = documents.add(String(decoding: json, as: UTF8.self))
                descriptor.mediaType = MediaType.ociIndex
                return descriptor
            }
            var (own, foreign) = (manifest, config)
            own.platform = .host
            foreign.platform = Platform(os: "windows", architecture: "s390x")
            var root = try index([index([foreign]), index([index([foreign, own])])])
            let loaded = try await node.loader.load(root, for: .host, from: documents)
            #expect(loaded.manifestDigest == manifest.digest)
            for _ in 0..<40 { root = try index([root]) }
            let error = await #expect(throws: ImageError.self) {
                _ = try await node.loader.load(root, for: .host, from: documents)
            }
            #expect(error?.description.contains("nested too deeply") == true)
        }
    }
}
