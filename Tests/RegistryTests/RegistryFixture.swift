import HTTP
import Logging
import OCI
import Registry
import RegistryFixtures
import Testing

/// A client with short timeouts, and content for tests to push.
struct RegistryFixture {
    static func client(
        _ hosts: [String: RegistryHostConfiguration] = [:], answerTimeout: Duration = .seconds(30),
        blobTimeout: Duration = .zero
    ) -> RegistryClient {
        var limits = HTTPLimits(
            connectTimeout: .seconds(5), responseTimeout: answerTimeout, idleTimeout: answerTimeout,
            noticeDelay: answerTimeout / 4)
        limits.blobTimeout = blobTimeout
        // Three retries.
        limits.retryDelay = .milliseconds(5)
        limits.retryTimeout = .milliseconds(35)
        let configuration = RegistryConfiguration(hosts: hosts, limits: limits)
        return RegistryClient(configuration: configuration, logger: Logger(label: "test"))
    }

    static func withRegistry(_ body: (DockerRegistry, RegistryClient) async throws -> Void) async throws {
        let registry = try await DockerRegistry.start()
        defer { registry.stop() }
        let client = client()
        do {
            try await body(registry, client)
        } catch {
            client.shutdown()
            throw error
        }
        client.shutdown()
    }

    static func blob(_ bytes: [UInt8], type: String = "application/octet-stream") -> Descriptor {
        Descriptor(mediaType: type, digest: Digest.of(bytes), size: Int64(bytes.count))
    }

    /// Returns the manifest JSON of an image with this config and layer.
    static func manifest(config: Descriptor, layer: Descriptor) -> [UInt8] {
        let text = """
            {"schemaVersion":2,"mediaType":"\(MediaType.ociManifest)","config":{"mediaType":"\(MediaType.ociConfig)",\
            "digest":"\(config.digest)","size":\(config.size)},"layers":[{"mediaType":"\(MediaType.ociLayerGzip)",\
            "digest":"\(layer.digest)","size":\(layer.size)}]}
            """
        return Array(text.utf8)
    }
}

/// Collects the pieces of a download.
actor Pieces {
    private(set) var bytes: [UInt8] = []
    func add(_ piece: [UInt8]) { bytes += piece }
}
