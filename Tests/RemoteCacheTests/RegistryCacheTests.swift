internal import ClusterModel
import Foundation
import HTTP
import ImageSource
import Interfaces
import Logging
import OCI
import Registry
import RegistryFixtures
import Testing

@testable import RemoteCache

/// Tests the `registry` cache backend against a real registry.
@Suite struct RegistryCacheTests {
    private func withRegistry(_ body: (String, RegistryClient) async throws -> Void) async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let client = RegistryClient(configuration: RegistryConfiguration(), logger: Logger(label: "test"))
        defer { client.shutdown() }
        try await body(registry.host, client)
    }

    private func stores(
        _ client: RegistryClient, _ reference: String, _ attributes: [String: String] = [:]
    ) throws -> (writer: any CacheWriter, reader: any CacheReader) {
        let stores = CacheBackends(registry: client, session: nil, scope: .root)
        let all = attributes.merging(["ref": reference]) { $1 }
        let writer = try stores.writer(to: CacheTarget(exporting: CacheOption(type: "registry", attributes: all)))
        let reader = try stores.reader(
            of: CacheTarget(importing: CacheOption(type: "registry", attributes: ["ref": reference])))
        return (try #require(writer), reader)
    }

    @Test func `a cache round-trips through a registry in every manifest format`() async throws {
        try await withRegistry { host, client in
            let forms: [(String, [String: String], String)] = [
                ("artifact", [:], MediaType.ociManifest), ("index", ["image-manifest": "false"], MediaType.ociIndex),
                ("list", ["oci-mediatypes": "false"], MediaType.dockerIndex),
            ]
            for (name, attributes, type) in forms {
                let (writer, reader) = try stores(client, "\(host)/\(name):cache", attributes)
                let response = try await ExchangedCache().exchange(writer, reader)
                let manifest = try JSONDecoder().decode(
                    Descriptor.self, from: Data(try #require(response["cache.manifest"]).utf8))
                #expect(manifest.mediaType == type)
            }
        }
    }

    /// `docker buildx imagetools create` 0.34.1 wraps a cache in an index when it retags it.
    ///
    /// buildkitd v0.32 does not find such a cache.
    @Test func `a cache manifest wrapped in an index is found`() async throws {
        try await withRegistry { host, client in
            let (writer, reader) = try stores(client, "\(host)/cache:branch")
            let written = try #require(try await ExchangedCache().exchange(writer, reader)["cache.manifest"])
            let index = ImageIndex(manifests: [try JSONDecoder().decode(Descriptor.self, from: Data(written.utf8))])
            try await client.repository(of: Reference(parsing: "\(host)/cache"), credentials: AnonymousCredentials())
                .putManifest([UInt8](JSONEncoder().encode(index)), mediaType: MediaType.ociIndex, as: "main")
            let found = try await stores(client, "\(host)/cache:main").reader.caches()
            #expect(found.map(\.config.records) == [ExchangedCache().config.records])
        }
    }

    @Test func `an empty cache writes nothing, and a missing cache is an error`() async throws {
        try await withRegistry { host, client in
            let (writer, reader) = try stores(client, "\(host)/empty:cache")
            #expect(try await writer.finish(CacheConfig(), blobs: [:]).isEmpty)
            await #expect(throws: RegistryError.self) { try await reader.caches() }
        }
    }

    @Test func `each image of an index carries its own inline cache`() async throws {
        try await withRegistry { host, client in
            let reference = try Reference(parsing: "\(host)/image:latest")
            let repository = client.repository(of: reference, credentials: AnonymousCredentials())
            let records =
                #"[{"digest":"\#(Digest.of([1]))","layers":[{"layer":0,"createdAt":"2026-01-01T00:00:00Z"}]}]"#
            var manifests: [Descriptor] = []
            for platform in ["amd64", "arm64"] {
                let layer = Array(platform.utf8)
                let config = """
                    {"architecture":"\(platform)","os":"linux","rootfs":{"diff_ids":["\(Digest.of([9]))"]},\
                    "moby.buildkit.cache.v0":"\(Data(records.utf8).base64EncodedString())"}
                    """
                var blobs: [Descriptor] = []
                for bytes in [Array(config.utf8), layer] {
                    let blob = Descriptor(
                        mediaType: blobs.isEmpty ? MediaType.ociConfig : MediaType.ociLayerGzip,
                        digest: Digest.of(bytes), size: Int64(bytes.count))
                    try await repository.upload(blob) { HTTPBody(bytes) }
                    blobs.append(blob)
                }
                let manifest = [UInt8](try JSONEncoder().encode(ImageManifest(config: blobs[0], layers: [blobs[1]])))
                let digest = Digest.of(manifest)
                try await repository.putManifest(manifest, mediaType: MediaType.ociManifest, as: digest.description)
                manifests.append(
                    Descriptor(mediaType: MediaType.ociManifest, digest: digest, size: Int64(manifest.count)))
            }
            let index = [UInt8](try JSONEncoder().encode(ImageIndex(manifests: manifests)))
            try await repository.putManifest(index, mediaType: MediaType.ociIndex, as: "latest")
            let found = try await stores(client, reference.description).reader.caches()
            let layers = found.flatMap { $0.results(ofRecord: 0).flatMap(\.layers) }
            #expect(Set(layers.map(\.digest)) == [Digest.of("amd64".utf8), Digest.of("arm64".utf8)])
            #expect(layers.allSatisfy { $0.diffID == Digest.of([9]) })
        }
    }
}
