internal import Foundation
internal import Glibc
internal import RegistryFixtures
internal import Testing

/// A failover after a build has written to its client's disk.
extension EndToEnd {
    @Suite(.enabled(if: ProxySandbox.buildx != nil, "PEERBUILD_TEST_BUILDX names no docker-buildx"))
    struct RepeatedOutputs {
        @Test(arguments: [("buildx", false), ("buildx", true), ("peerbuild", false)])
        func `an output inside the context does not become a source`(client: String, isIgnored: Bool) async throws {
            // The export of the cache follows the output, and retries until its node is lost.
            let cache: LoopbackHTTPServer = try await LoopbackHTTPServer.start { _ in .init(503) }
            defer { Task { try? await cache.stop() } }
            try await ProxySandbox.with { sandbox in
                try await sandbox.connect()
                let context: String = try sandbox.workspace.context(
                    "FROM scratch\nCOPY . /\n", ["word": "word", ".dockerignore": isIgnored ? "out\n" : ""])
                let addresses: String = sandbox.cluster.nodes.map(\.address).joined(separator: ",")
                let binary: String = try TestNode.binary()
                let command: String =
                    client == "buildx" ? "docker buildx build" : "\(binary) build --progress plain --addr \(addresses)"
                let build: Command = try sandbox.start(
                    "exec \(command) -o out --cache-to type=registry,ref=\(cache.host)/cache .", in: context)
                try await eventually("the output is written", within: 60, state: { build.errors }) {
                    build.errors.contains("exporting cache to registry")
                }
                try FileManager.default.removeItem(atPath: context + "/out/word")
                try await sandbox.cluster["a"].crash()
                if isIgnored {
                    try await eventually("the output is written again", within: 60, state: { build.errors }) {
                        FileManager.default.fileExists(atPath: context + "/out/word")
                    }
                    build.send(SIGINT)
                }
                let result: Command.Result = try await build.end(within: 60)
                #expect(result.errors.contains("list it in .dockerignore") != isIgnored, "\(result.errors)")
                #expect(!FileManager.default.fileExists(atPath: context + "/out/out"))
            }
        }
    }
}
