internal import Foundation
internal import Glibc
internal import RegistryFixtures
internal import Synchronization
internal import Testing

/// Invalid input and broken environments.
///
/// Each gives one clear message and the right exit code, and leaves nothing behind.
extension EndToEnd {
    @Suite struct BadInput {
        private static let failed: Int32 = 1
        private static let unreachable: Int32 = 75

        @Test func `invalid builds report the cause and leave nothing behind`() async throws {
            try await withWorkspace { workspace in
                let registry = try await DockerRegistry.start()
                defer { registry.stop() }
                let refusing = try await LoopbackHTTPServer.start { _ in
                    .init(401, headers: [("WWW-Authenticate", "Basic realm=\"test\"")])
                }
                let unusedAddress = "127.0.0.1:\(try DockerRegistry.freePort())"
                let configuration = try workspace.write(
                    [registry.host, refusing.host, unusedAddress].map { "[registry.\"\($0)\"]\nhttp = true\n" }
                        .joined(),
                    to: "config.toml")
                let cluster = try await TestCluster.start(["a"], in: workspace, more: ["--config", configuration])
                let node = try cluster["a"]
                let cases: [(name: String, dockerfile: String, says: [String])] = [
                    (
                        "an unknown instruction", "FROM base\nRUN true\nCPOY a b\n",
                        ["Dockerfile:3", ">>> CPOY a b", "unknown instruction: CPOY", "COPY"]
                    ),
                    (
                        "a file that is not in the context", "FROM base\nCOPY nothing /\n",
                        ["nothing", ">>> COPY nothing /"]
                    ),
                    (
                        "a registry that nobody runs", "FROM \(unusedAddress)/x:1\n",
                        [unusedAddress + "/x:1", unusedAddress, ">>> FROM \(unusedAddress)/x:1"]
                    ),
                    (
                        "an image that does not exist", "FROM \(registry.host)/x:1\n",
                        [registry.host + "/x:1: not found", "\(registry.host) answered 404"]
                    ),
                    (
                        "a registry that refuses", "FROM \(refusing.host)/x:1\n",
                        [refusing.host + "/x:1", "\(refusing.host) answered 401", "docker login"]
                    ),
                    (
                        "a step that fails", "FROM base\nRUN echo working; exit 3\n",
                        ["working", "exit code: 3", "Dockerfile:2", ">>> RUN echo working; exit 3"]
                    ),
                ]
                for (name, dockerfile, says) in cases {
                    let context = try workspace.context(dockerfile, ["a": "a"])
                    let result = try await node.build(context, base: cluster.base)
                    #expect(result.status == Self.failed, "\(name): \(result.errors)")
                    for text in says { #expect(result.errors.contains(text), "\(name): \(result.errors)") }
                    #expect(result.errors.split(separator: "\n").count { $0.hasPrefix("ERROR: failed to solve") } == 1)
                    #expect(result.output.isEmpty)
                }
                try await refusing.stop()
                #expect(try await node.status().builds.isEmpty)
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        @Test func `a step that fills the disk fails with a disk-full error, and the node keeps working`() async throws
        {
            try await withWorkspace { workspace in
                let base = try await BaseImage.make(in: workspace)
                let disk = try workspace.addMemoryFileSystem("disk", bytes: 48 << 20)
                let node = try TestNode(
                    "a", in: workspace, keyFile: nil, root: disk + "/root", more: ["--step-disk-limit", "0"])
                try await node.start()
                // The step may ignore the error, and may free the space again before it exits.
                for rest in ["", "; truncate -s 1000000 /big", "; rm /big; false"] {
                    let step = "head -c 100000000 /dev/zero > /big" + (rest.isEmpty ? "" : "; sleep 1" + rest)
                    let result = try await node.build(try workspace.context("FROM base\nRUN \(step)\n"), base: base)
                    #expect(result.status == Self.failed)
                    let message = result.errors.split(separator: "\n").last ?? ""
                    #expect(message.contains("no space left on device: \(node.root)"), "\(result.errors)")
                }
                // The step's files are removed, so there is free space again.
                let small = try workspace.context("FROM base\nRUN head -c 10000000 /dev/zero > /small\n")
                try await node.mustBuild(small, base: base)
                try await node.stop()
                #expect(try workspace.leftovers(ofRoots: [node.root]) == [])
            }
        }

        @Test func `a step that ignores a failed write runs again`() async throws {
            try await withWorkspace { workspace in
                let base = try await BaseImage.make(in: workspace)
                let disk = try workspace.addMemoryFileSystem("disk", bytes: 200 << 20)
                let node = try TestNode(
                    "a", in: workspace, keyFile: nil, root: disk + "/root",
                    more: ["--step-disk-limit", "0", "--network-mode", "host"])
                try await node.start()
                // The first attempt fills the disk, whenever garbage collection runs.
                let attempts = Atomic(0)
                let server = try await LoopbackHTTPServer.start { _ in
                    .init(attempts.add(1, ordering: .relaxed).newValue == 1 ? 200 : 404)
                }
                defer { Task { try? await server.stop() } }
                let dockerfile = """
                    FROM base
                    RUN wget -qO- http://\(server.host) && cat /dev/zero > /ballast; \\
                        head -c 1000000 /dev/zero > /file; true
                    RUN test $(wc -c < /file) = 1000000 && test ! -e /ballast
                    """
                let result = try await node.build(try workspace.context(dockerfile), base: base)
                #expect(result.status == 0 && result.errors.contains("No space left"), "\(result.errors)")
                try await node.stop()
            }
        }

        @Test func `an unreachable address has its own exit code`() async throws {
            try await withWorkspace { workspace in
                let context = try workspace.context("FROM scratch\n")
                let addresses = [
                    "unix://\(workspace.path)/no.sock", "tcp://127.0.0.1:\(try DockerRegistry.freePort())",
                ]
                for address in addresses {
                    for arguments in [["build", "--addr", address, context], ["status", "--addr", address]] {
                        let result = try await workspace.run([try TestNode.binary()] + arguments)
                        #expect(result.status == Self.unreachable, "\(result.errors)")
                        #expect(result.errors.contains(address), "\(result.errors)")
                        #expect(result.output.isEmpty)
                    }
                }
            }
        }

        @Test func `a node that cannot start reports the cause and leaves nothing behind`() async throws {
            try await withWorkspace { workspace in
                let key = try await TestCluster.writeKey(in: workspace)
                let open = try workspace.write(try workspace.text(of: key), to: "open-key", mode: 0o644)
                let readable = try TestNode("a", in: workspace, keyFile: open)
                try await Self.expectRefusal(of: readable, saying: [open, "644", "chmod 600"])

                let exposed = try TestNode("b", in: workspace, bind: "0.0.0.0:0", keyFile: nil)
                try await Self.expectRefusal(of: exposed, saying: ["0.0.0.0:0", "--cluster-key-file"], status: 64)

                let first = try TestNode("c", in: workspace, keyFile: key)
                try await first.start()
                let second = try TestNode("d", in: workspace, keyFile: key, root: first.root)
                try await Self.expectRefusal(of: second, saying: [first.root, "another"])
                #expect(try await first.status().alive == ["c"])
                try await first.stop()
                #expect(try workspace.leftovers(ofRoots: [readable.root, exposed.root, first.root]) == [])
            }
        }

        private static func expectRefusal(
            of node: TestNode, saying texts: [String], status: Int32 = failed
        ) async throws {
            try node.launch()
            let result = try #require(try await node.process?.end(within: 60))
            #expect(result.status == status)
            for text in texts { #expect(result.errors.contains(text), "\(result.errors)") }
            // Configuration errors are listed below a heading.
            #expect(result.errors.split(separator: "\n").count <= 2, "\(result.errors)")
            let socket = node.address.dropFirst("unix://".count)
            #expect(!FileManager.default.fileExists(atPath: String(socket)))
        }
    }
}
