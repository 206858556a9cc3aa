import Foundation
import Interfaces
import OCI
import Registry
import RegistryFixtures
import Testing

@testable import Exporters
@testable import ImageSource

/// Fetching an image's attestations from a registry.
@Suite struct AttestationChainTests {
    private static let bundleType = "application/vnd.dev.sigstore.bundle.v0.3+json"

    /// Documents by their digests.
    private struct Documents: Sendable {
        private(set) var all: [String: (type: String, bytes: [UInt8])] = [:]

        mutating func add(
            _ bytes: [UInt8], _ type: String, _ annotations: [String: String]? = nil
        ) -> Descriptor {
            let digest = Digest.of(bytes)
            all[digest.description] = (type, bytes)
            return Descriptor(mediaType: type, digest: digest, size: Int64(bytes.count), annotations: annotations)
        }

        mutating func addManifest(
            _ layers: [Descriptor], _ annotations: [String: String]? = nil, config: [UInt8] = Array("{}".utf8)
        ) throws -> Descriptor {
            let manifest = ImageManifest(config: add(config, MediaType.ociConfig), layers: layers)
            return add([UInt8](try JSONEncoder().encode(manifest)), MediaType.ociManifest, annotations)
        }
    }

    /// Runs `body` with the name of an image whose tag points to `root`; `referrers` is returned for any subject.
    private static func withImage(
        _ root: Descriptor, _ documents: Documents, referrers: [UInt8] = [],
        _ body: (Reference, ImageFixture) async throws -> Void
    ) async throws {
        let server = try await LoopbackHTTPServer.start { request in
            let name = request.target.split(separator: "/").last.map(String.init) ?? ""
            if request.target.contains("/referrers/") {
                return LoopbackHTTPServer.Response(
                    200, headers: [("Content-Type", MediaType.ociIndex)], body: referrers)
            }
            guard let found = documents.all[name == "1" ? root.digest.description : name] else {
                return LoopbackHTTPServer.Response(404)
            }
            return LoopbackHTTPServer.Response(200, headers: [("Content-Type", found.type)], body: found.bytes)
        }
        try await ImageFixture.with { try await body(try Reference(parsing: "\(server.host)/team/app:1"), $0) }
        try await server.stop()
    }

    @Test func `the chain has the index, attestations, signature and requested statements`() async throws {
        var documents = Documents()
        let statements = ["wanted", "other"].map { type in
            documents.add(Array("{\"\(type)\":1}".utf8), "application/json", ["in-toto.io/predicate-type": type])
        }
        var image = try documents.addManifest([])
        image.platform = .host
        var attestations = try documents.addManifest(
            statements,
            [
                "vnd.docker.reference.type": "attestation-manifest",
                "vnd.docker.reference.digest": image.digest.description,
            ])
        attestations.platform = Platform(os: "unknown", architecture: "unknown")
        let bundle = documents.add(Array("signature".utf8), Self.bundleType)
        let signature = try documents.addManifest([bundle], config: Array("{ }".utf8))
        let index = documents.add(
            [UInt8](try JSONEncoder().encode(ImageIndex(manifests: [image, attestations]))), MediaType.ociIndex)
        var referrer = signature
        referrer.artifactType = Self.bundleType
        let referrers = [UInt8](try JSONEncoder().encode(ImageIndex(manifests: [referrer])))
        try await Self.withImage(index, documents, referrers: referrers) { reference, node in
            let chain = try await node.source.attestationChain(
                of: reference, platform: .host, mode: .standard, predicateTypes: ["wanted"],
                credentials: AnonymousCredentials())
            #expect(chain.root == index.digest && chain.image == image.digest)
            #expect(chain.attestations == attestations.digest && chain.signature == signature.digest)
            #expect(
                Set(chain.blobs.map(\.descriptor.digest))
                    == Set([index, attestations, signature, bundle, statements[0]].map(\.digest)))
            for blob in chain.blobs { #expect(Digest.of(blob.bytes) == blob.descriptor.digest) }
        }
    }

    @Test func `an image without an index has no attestations`() async throws {
        var documents = Documents()
        let image = try documents.addManifest([])
        try await Self.withImage(image, documents) { reference, node in
            let chain = try await node.source.attestationChain(
                of: reference, platform: .host, mode: .standard, predicateTypes: [], credentials: AnonymousCredentials()
            )
            #expect(chain.root == image.digest && chain.attestations == nil && chain.blobs.isEmpty)
        }
    }
}
