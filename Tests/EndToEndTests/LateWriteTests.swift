internal import Foundation
internal import Glibc
internal import RegistryFixtures
internal import Testing

/// Writes outside the cluster by a build whose client may have given it up.
extension EndToEnd {
    @Suite struct LateWrites {
        @Test(arguments: ["coordinator", "holder"])
        func `a tag is written only while the client answers`(pusher: String) async throws {
            let registry: DockerRegistry = try await DockerRegistry.start()
            defer { registry.stop() }
            try await withWorkspace { workspace in
                let names: [String] = pusher == "holder" ? ["a", "b"] : ["a"]
                let cluster: TestCluster = try await TestCluster.start(names, in: workspace)
                let coordinator: TestNode = try cluster["a"]
                if pusher == "holder" { try await coordinator.drain([coordinator]) }
                let context: String = try workspace.context(
                    "FROM base\n\(ProxySandbox.gated) \(ProxySandbox.gate); touch /done\n")
                let build: Command = try coordinator.startBuild(
                    context, base: cluster.base, ["--push", "-t", "\(registry.host)/app", "--provenance", "mode=min"])
                try await eventually("the step runs", within: 60, state: { build.errors }) {
                    build.errors.contains(" begun\n")
                }
                build.send(SIGSTOP)
                defer { build.send(SIGCONT) }
                func list(_ path: String) -> [String] {
                    (try? FileManager.default.contentsOfDirectory(atPath: path)) ?? []
                }
                let mounts: String = cluster.nodes[names.count - 1].root + "/cache-mounts/"
                for name in list(mounts) { try? Data().write(to: URL(filePath: mounts + name + "/open")) }

                // The tag follows the manifests of the image and of its attestation.
                let manifests: String = registry.directory + "/data/docker/registry/v2/repositories/app/_manifests"
                try await eventually("the manifests are pushed", state: { coordinator.log }) {
                    list(manifests + "/revisions/sha256").count >= 2
                }
                for node in cluster.nodes { _ = try await node.status() }
                #expect(list(manifests + "/tags") == [])
                build.send(SIGCONT)
                #expect(try await build.end(within: 60).status == 0, "\(build.errors)")
                #expect(list(manifests + "/tags") == ["latest"])
            }
        }
    }
}
