internal import Foundation
internal import RegistryFixtures
internal import Testing

/// What a CI job runs in the image: `buildctl`, `buildctl-daemonless.sh`, and `peerbuild build` without a node.
extension EndToEnd {
    @Suite struct Jobs {
        private static let script = URL(filePath: #filePath)
            .appending(path: "../../../packaging/image/buildctl-daemonless.sh").standardized.path

        /// Returns a link to the executable under another name.
        private func link(_ name: String, in workspace: Workspace) throws -> String {
            let path = workspace.path + "/" + name
            try FileManager.default.createSymbolicLink(atPath: path, withDestinationPath: try TestNode.binary())
            return path
        }

        /// Returns the arguments that build a context whose Dockerfile may start `FROM base`.
        private func build(_ context: String, base: BaseImage) throws -> [String] {
            let index = try String(contentsOfFile: base.directory + "/index.json", encoding: .utf8)
            let digest = try #require(index.firstMatch(of: /sha256:[0-9a-f]{64}/)).output
            return [
                "build", "--frontend", "dockerfile.v0", "--local", "context=" + context,
                "--local=dockerfile=" + context,
                "--oci-layout", "images=" + base.directory, "--opt", "context:base=oci-layout://images@\(digest)",
            ]
        }

        private func json(_ text: String) throws -> Any { try JSONSerialization.jsonObject(with: Data(text.utf8)) }

        @Test func `buildctl builds, reports and prunes with BuildKit's flags`() async throws {
            try await withWorkspace { workspace in
                let (node, work) = (try TestNode("a", in: workspace, keyFile: nil), workspace.path)
                let buildctl = [try link("buildctl", in: workspace), "--addr", node.address]
                let context = try workspace.context(
                    """
                    FROM base AS step
                    ARG WORD
                    RUN --mount=type=secret,id=s echo $WORD $(cat /run/secrets/s /proc/sys/kernel/random/uuid) >/out
                    FROM scratch AS result
                    COPY --from=step /out /
                    FROM absent.invalid/image
                    """)
                let arguments =
                    try build(context, base: try await BaseImage.make(in: workspace)) + [
                        "--opt", "target=result", "--opt", "build-arg:WORD=a,b", "--secret",
                        "id=s,src=" + (try workspace.write("hidden\n", to: "secret")),
                    ]
                try node.launch()
                try await workspace.check(
                    buildctl + ["--wait", "--timeout=50"] + arguments + [
                        "-o", "type=local,dest=\(work)/first", "-o", "type=oci,dest=\(work)/image.tar",
                        "--export-cache",
                        "type=local,mode=max,dest=\(work)/cache", "--metadata-file", work + "/metadata", "--ref-file",
                        work + "/ref", "--trace", work + "/trace",
                    ])
                let first = try workspace.text(of: work + "/first/out")
                #expect(first.hasPrefix("a,b hidden "))
                let metadata = try workspace.text(of: work + "/metadata")
                let digest = try #require(metadata.firstMatch(of: /"containerimage.digest": "(\S+)"/)).1
                #expect(try await workspace.check(["tar", "-xOf", work + "/image.tar", "index.json"]).contains(digest))
                #expect(try workspace.text(of: work + "/trace").contains(#""vertexes":"#))
                let reference = try workspace.text(of: work + "/ref")
                #expect(try await workspace.check(buildctl + ["debug", "logs", reference]).contains("RUN --mount"))

                try await workspace.check(buildctl + ["debug", "ctl", "--pin", reference])
                let histories = ["debug", "histories", "--format", "{{.Record.Ref}} {{.Record.Pinned}}"]
                #expect(try await workspace.check(buildctl + histories) == reference + " true\n")
                let workers = ["debug", "workers", "--format", "{{range .}}{{(index .Platforms 0).OS}}{{end}}"]
                #expect(try await workspace.check(buildctl + workers) == "linux\n")
                #expect(try await !workspace.check(buildctl + ["prune-histories"]).contains(reference))
                #expect(try await workspace.check(buildctl + ["debug", "histories"]).hasSuffix("\t*\n"))
                try await workspace.check(buildctl + ["debug", "ctl", "--unpin", reference])
                #expect(try await workspace.check(buildctl + ["prune-histories"]).contains(reference))

                func layers() async throws -> Int {
                    let text = try await workspace.check(buildctl + ["du", "-f", "type==regular", "--format", "json"])
                    return try #require(try json(text) as? [[String: Any]]).count
                }
                #expect(try await workspace.check(buildctl + ["prune", "--keep-storage", "900.5"]) == "Total:\t0B\n")
                #expect(try await layers() > 0)
                try await eventually("an empty cache") {
                    try await workspace.check(buildctl + ["prune", "--all"])
                    return try await layers() == 0
                }
                let imports = ["--import-cache", "type=local,src=\(work)/cache", "-o", "type=local,dest=\(work)/next"]
                try await workspace.check(buildctl + arguments + imports)
                #expect(try workspace.text(of: work + "/next/out") == first)
                try await workspace.check(buildctl + arguments + imports + ["--no-cache"])
                #expect(try workspace.text(of: work + "/next/out") != first)

                let policy = #"{"rules": [{"action": "DENY", "selector": {"identifier": "oci-layout://*"}}]}"#
                let denied = try await workspace.run(
                    buildctl + arguments + ["--source-policy-file", try workspace.write(policy, to: "policy")])
                #expect(denied.status == 1 && denied.errors.contains(/error: failed to solve: .*denied/), "\(denied)")

                // The definition of one `mkfile`, as BuildKit's `llb.WriteTo` encodes it.
                let llb = """
                    import hashlib, sys
                    def field(number, data): return bytes([number << 3 | 2, len(data)]) + data
                    none = b"\\xff" * 9 + b"\\x01"
                    op = field(4, field(2, b"\\x08" + none + b"\\x10" + none + field(5, field(1, b"/f") + field(3, b"llb"))))
                    end = field(1, field(1, b"sha256:" + hashlib.sha256(op).hexdigest().encode()))
                    sys.stdout.buffer.write(field(1, op) + field(1, end))
                    """
                try await workspace.check(
                    ["sh", "-c", #"python3 -c "$0" | "$@""#, llb] + buildctl + [
                        "build", "--no-cache", "-o", "type=local,dest=\(work)/llb",
                    ])
                #expect(try workspace.text(of: work + "/llb/f") == "llb")
            }
        }

        @Test(.enabled(if: TestBucket.Server.minio.executable != nil, "set PEERBUILD_TEST_MINIO"))
        func `a daemonless job has uploaded its results to the bucket when it exits`() async throws {
            try await TestBucket.with { bucket in
                let (workspace, project) = (bucket.workspace, try await BucketProject(bucket))
                let context = try project.context(commit: 0)
                let variables = [
                    "BUILDKITD": try link("buildkitd", in: workspace), "BUILDCTL": try link("buildctl", in: workspace),
                    "BUILDKITD_FLAGS": "--root \(workspace.path)/job", "PEERBUILD_CACHE_BUCKET_SYNC_INTERVAL": "30s",
                ]
                let result = try await workspace.run(
                    [Self.script] + build(context, base: project.base) + ["-o", "type=local,dest=\(context).out"],
                    environment: bucket.environment.merging(variables) { $1 }, within: 200)
                try #require(result.status == 0, "\(result)")
                #expect(try await project.run() == project.output(in: context + ".out"))
            }
        }

        @Test func `an embedded node has the settings of a running node, without its directory and addresses`()
            async throws
        {
            try await withWorkspace { workspace in
                let node = try TestNode("a", in: workspace, keyFile: nil)
                try await node.start()
                let file = """
                    root = "\(node.root)"
                    [grpc]
                    address = ["\(node.address)"]
                    [dns]
                    nameservers = ["192.0.2.53"]
                    """
                let context = try workspace.context("FROM base\nRUN grep 192.0.2.53 /etc/resolv.conf\n")
                let result = try await workspace.run(
                    [
                        try TestNode.binary(), "build", "--constraint", "disk=nvme", "--build-context",
                        try await BaseImage.make(in: workspace).argument, context,
                    ],
                    environment: [
                        "PEERBUILD_CONFIG": try workspace.write(file, to: "node.toml"), "PEERBUILD_LABEL": "disk=nvme",
                        "PEERBUILD_JOIN": try await node.peerAddress(), "XDG_STATE_HOME": workspace.path + "/state",
                    ])
                #expect(result.status == 0, "\(result)")
                #expect(result.errors.contains("ignores root, grpc.address, PEERBUILD_JOIN\n"), "\(result)")
                #expect(try await node.status().members.count == 1)
            }
        }
    }
}
