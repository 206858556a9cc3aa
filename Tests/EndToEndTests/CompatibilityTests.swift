internal import Foundation
internal import RegistryFixtures
internal import Testing

/// Configuration files and command lines that were written for buildkitd and buildx.
extension EndToEnd {
    @Suite struct Compatibility {
        @Test func `a node reads /etc/peerbuild/peerbuild.toml and honours buildkitd's keys`() async throws {
            try await withWorkspace { workspace in
                try workspace.write(
                    """
                    provenanceEnvDir = "/no/such/directory"
                    [grpc]
                    gid = 4242
                    debugAddress = "127.0.0.1:6060"
                    [worker.oci]
                    binary = "crun"
                    [registry."r.example"]
                    mirrors = ["m.example"]
                    ca = ["/no/such.pem"]
                    [frontend."gateway.v0"]
                    allowedRepositories = ["127.0.0.1:1/allowed"]
                    """, to: "etc/peerbuild/peerbuild.toml")
                let script = "mount -t overlay none -o lowerdir=\(workspace.path)/etc:/etc /etc && exec \"$@\""
                let launcher = ["unshare", "--mount", "sh", "-c", script, "sh", "env", "-u", "PEERBUILD_CONFIG"]

                let check = try await workspace.run(
                    launcher + [try TestNode.binary(), "node", "--check-config", "--slots", "3"])
                #expect(check.status == 0 && check.errors.contains(":4: grpc.debugAddress has no effect"), "\(check)")
                #expect(check.errors.contains("/no/such.pem, which cannot be read"), "\(check)")
                for line in [
                    "binary = \"crun\"  # /etc/peerbuild/peerbuild.toml:6", "slots = 3  # --slots", "m.example",
                ] {
                    #expect(check.output.contains(line), "\(check.output)")
                }

                let missing = try await workspace.run(
                    [try TestNode.binary(), "node", "--check-config", "--runtime", "/no/crun"])
                #expect(missing.status == 1 && missing.errors.contains("/no/crun"), "\(missing)")

                let node = try TestNode("a", in: workspace, keyFile: nil, launcher: launcher)
                try await node.start()
                try await eventually("the socket's group", state: { node.log }) {
                    try await workspace.check(["stat", "-c", "%g", workspace.path + "/a.sock"]) == "4242\n"
                }
                let base = try await BaseImage.make(in: workspace)
                try await node.mustBuild(try workspace.context("FROM base\nRUN true"), base: base)
                for (name, isRefused) in [("other", true), ("allowed", false)] {
                    let context = try workspace.context("# syntax=127.0.0.1:1/\(name)\nname: app")
                    // No registry listens there. The test checks only which one is contacted.
                    let errors = try await node.build(context, base: base, ["--call", "outline"]).errors
                    let expected = isRefused ? "not an allowed gateway source" : "the image cannot be loaded"
                    #expect(errors.contains(expected) && errors.contains("frontend image 127.0.0.1:1/"), "\(errors)")
                }
                let floating = "# syntax=docker/dockerfile:1\nFROM base\n"
                let built = try await node.mustBuild(try workspace.context(floating), base: base).errors
                #expect(built.contains("using the built-in frontend"), "\(built)")
                let typo = try await node.build(try workspace.context(floating + "RUNN x"), base: base).errors
                #expect(typo.contains("did you mean RUN?") && typo.contains("not an allowed gateway"), "\(typo)")
                // This image is no frontend, so the error shows that it was loaded.
                let replaced = try await node.build(
                    try workspace.context("# syntax=127.0.0.1:1/allowed\n"), base: base,
                    ["--build-context", "127.0.0.1:1/allowed=oci-layout://\(base.directory):latest"])
                #expect(replaced.errors.contains("allowed has no capability"), "\(replaced.errors)")
            }
        }

        @Test func `TLS without a CA admits any client, and is refused on a public address with a cluster key`()
            async throws
        {
            try await withWorkspace { workspace in
                let files = try await TestCertificates.make("tls", in: workspace).directory + "/node/"
                let port = try DockerRegistry.freePort()
                let tls = "[grpc.tls]\ncert = \"\(files)tls.crt\"\nkey = \"\(files)tls.key\"\n"
                let node = try TestNode(
                    "a", in: workspace, keyFile: nil,
                    more: ["--config", try workspace.write(tls, to: "a.toml"), "--addr", "tcp://127.0.0.1:\(port)"])
                try await node.start()
                let status = [try TestNode.binary(), "status", "--addr", "tcp://localhost:\(port)"]
                try await workspace.check(status + ["--tlscacert", files + "ca.crt"])
                #expect(try await workspace.run(status).status != 0)
                let misnamed = try await workspace.run(
                    status + ["--tlscacert", files + "ca.crt", "--tlsservername", "other"])
                #expect(misnamed.errors.contains("use a name that the node's certificate has"), "\(misnamed)")

                let exposed = try workspace.write("[grpc]\naddress = [\"tcp://0.0.0.0:1234\"]\n" + tls, to: "b.toml")
                let check = [try TestNode.binary(), "node", "--check-config", "--config", exposed]
                let alone = try await workspace.run(check)
                #expect(alone.status == 64, "\(alone)")
                #expect(alone.errors.contains("reachable from other machines"))
                #expect(try await workspace.run(check + ["--insecure"]).status == 0)
            }
        }

        @Test func `peerbuild build accepts buildx's output, tag, SSH, --call and --check flags`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let (node, base, out) = (cluster.nodes[0], cluster.base, workspace.path + "/out")
                try await node.drain([node])

                let context = try workspace.context(
                    "ARG V=1\r\nFROM base AS app\r\nRUN --mount=type=ssh test -S $SSH_AUTH_SOCK")
                try await workspace.check(["ssh-keygen", "-q", "-t", "ed25519", "-N", "", "-f", workspace.path + "/id"])
                for tag in ["one", "two"] {
                    let outputs = [
                        "-o", "type=oci,tar=false,dest=\(out)", "-o", "type=tar,dest=\(out)-\(tag)/new/a.tar",
                    ]
                    let flags = [
                        "-tapp:\(tag)", "--push=false", "--progress=none", "--ssh", "default=\(workspace.path)/id",
                    ]
                    #expect(try await node.mustBuild(context, base: base, outputs + flags).errors == "")
                    try await workspace.check(["tar", "-tf", "\(out)-\(tag)/new/a.tar"])
                }
                for tag in ["one", "two"] {
                    try await workspace.check(["skopeo", "copy", "oci:\(out):\(tag)", "dir:\(out)-\(tag)/image"])
                }
                let targets = try await node.mustBuild(context, base: base, ["--call", "targets,format=json"]).output
                #expect(targets.contains(#""name" : "app""#))

                let broken = try workspace.context("FROM base\r\nRUN exit 3\r\nCMD last\r\n")
                let excerpt = try await node.build(broken, base: base).errors
                #expect(excerpt.contains("   2 | >>> RUN exit 3\n   3 |     CMD last\n"), "\(excerpt)")
                let imageID = try workspace.write("sha256:earlier", to: "image-id")
                #expect(try await node.build(broken, base: base, ["--iidfile", imageID]).status == 1)
                #expect(!FileManager.default.fileExists(atPath: imageID))
                #expect(try await node.build(broken, base: base, ["--check"]).status == 1)
                try await node.mustBuild(broken, base: base, ["--call", "check,ignorestatus=true"])
            }
        }

        @Test func `the Dockerfile may be given as a URL`() async throws {
            let server = try await LoopbackHTTPServer.start { request in
                request.target == "/app" ? .init(200, body: Array("FROM scratch\nCOPY a /b".utf8)) : .init(404)
            }
            try await withWorkspace { workspace in
                let node = try TestNode("a", in: workspace, keyFile: nil)
                try await node.start()
                let context = try workspace.context("this Dockerfile is not used", ["a": "copied"])
                let build = "\(try TestNode.binary()) build -H \(node.address) -f http://\(server.host)"
                let commands = ["\(build)/app \(context)", "tar -C \(context) -c . | \(build)/app -"]
                for (index, command) in commands.enumerated() {
                    let output = "\(workspace.path)/out\(index)"
                    try await workspace.check(["sh", "-c", "\(command) -o \(output)"])
                    #expect(try workspace.text(of: output + "/b") == "copied")
                }
                let missing = try await workspace.run(["sh", "-c", "\(build)/missing \(context)"])
                #expect(missing.status == 1)
                #expect(missing.errors.contains("status 404"), "\(missing)")
            }
            try await server.stop()
        }

        @Test func `a build with a Dockerfile.rego policy fails unless the policy is disabled`() async throws {
            try await withWorkspace { workspace in
                let node = try TestNode("a", in: workspace, keyFile: nil)
                try await node.start()
                let context = try workspace.context("FROM scratch\nCOPY . /", ["Dockerfile.rego": "package docker"])
                let build = "\(try TestNode.binary()) build -H \(node.address)"
                for command in ["\(build) \(context)", "tar -C \(context) -c . | \(build) -"] {
                    let refused = try await workspace.run(["sh", "-c", command])
                    #expect(refused.status == 1 && refused.errors.contains("docker buildx build"), "\(refused)")
                    try await workspace.check(["sh", "-c", command + " --policy disabled=true"])
                }
            }
        }
    }
}
