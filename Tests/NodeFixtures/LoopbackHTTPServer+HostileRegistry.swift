import OCI
import RegistryFixtures
import Testing

extension LoopbackHTTPServer {
    /// Runs `body` with a registry that confirms every HEAD request, but serves only `manifest` and `blobs`.
    static func withHostileRegistry(
        manifest: [UInt8], blobs: [[UInt8]], otherwise status: Int = 404, _ body: (_ image: String) async throws -> Void
    ) async throws {
        let server = try await LoopbackHTTPServer.start { request in
            if request.target.contains("/manifests/") {
                let digest = ("Docker-Content-Digest", Digest.of(manifest).description)
                return .init(200, headers: [("Content-Type", MediaType.ociManifest), digest], body: manifest)
            }
            let blob = blobs.first { request.target.hasSuffix(Digest.of($0).hex) }
            return blob.map { .init(200, body: $0) } ?? .init(request.method == "HEAD" ? 200 : status)
        }
        do { try await body(server.host + "/mine:1") } catch { Issue.record(error) }
        try await server.stop()
    }
}
