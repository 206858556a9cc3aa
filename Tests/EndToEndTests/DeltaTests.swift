internal import Foundation
internal import RegistryFixtures
internal import Testing

extension EndToEnd {
    /// Exports on top of a previous image, with stock buildx.
    @Suite(.enabled(if: ProxySandbox.buildx != nil, "PEERBUILD_TEST_BUILDX names no docker-buildx")) struct Delta {
        /// Writes 2 MB that stay the same, and a small file, in one step.
        private static func dockerfile(from base: String, _ version: String) -> String {
            "FROM \(base)\nRUN for i in $(seq 20); do seq $i 18000 >/f$i; done; echo \(version) >/version\n"
        }

        private struct Export {
            let log: String
            let metadata: String

            var keepsLayers: Bool { !log.contains("exporting all layers") && !log.contains("delta: 0") }
        }

        /// Pushes a version, and checks it with other tools.
        private func push(
            _ version: String, _ sandbox: ProxySandbox, to repositories: [String] = ["app"], from base: String? = nil,
            _ options: String = "delta=true,rewrite-timestamp=true", flags: String = "--provenance=false"
        ) async throws -> Export {
            let context = try sandbox.workspace.context(Self.dockerfile(from: base ?? sandbox.base, version))
            let names = repositories.map { "\(sandbox.registry.host)/\($0)" }
            let script = """
                docker buildx build \(flags) --build-arg SOURCE_DATE_EPOCH=1 --metadata-file meta --push \
                \(names.map { "-t " + $0 }.joined(separator: " ")) -o type=image,\(options) . && \
                skopeo copy -q --src-tls-verify=false docker://\(names[0]) oci:layout:latest && \
                umoci raw unpack --image layout root && cat root/version
                """
            let result = try await sandbox.start(script, in: context).end(within: 90)
            try #require(result.status == 0 && result.output == version + "\n", "\(result)")
            return Export(log: result.errors, metadata: try sandbox.workspace.text(of: context + "/meta"))
        }

        private func downloads(_ sandbox: ProxySandbox) throws -> Int {
            try sandbox.workspace.text(of: sandbox.registry.directory + "/access.log").split(separator: "\n").count {
                $0.contains(/"GET \/v2\/app\/blobs\/\S+ \S+ 200 \d{6,} .*peerbuild/.ignoresCase())
            }
        }

        @Test func `random histories unpack like their ordinary exports`() async throws {
            try await ProxySandbox.with(["a"]) { sandbox in
                let script = URL(filePath: #filePath + "/../../System/Delta/histories.py").standardized.path
                let seed = ProcessInfo.processInfo.environment["PEERBUILD_TEST_SEED"] ?? "1"
                let command = [
                    "python3", script, try TestNode.binary(), try sandbox.cluster["a"].address, sandbox.base, seed, "3",
                ]
                let result = try await sandbox.workspace.start(command).end(within: 300)
                #expect(result.output.contains("30 equal trees"), "\(result)")
            }
        }

        @Test func `sizes, differences and waste equal those of the unpacked images`() async throws {
            try await ProxySandbox.with(["a"]) { sandbox in
                let script = URL(filePath: #filePath + "/../../System/Delta/answers.py").standardized.path
                let seed = ProcessInfo.processInfo.environment["PEERBUILD_TEST_SEED"] ?? "1"
                let arguments = [try TestNode.binary(), try sandbox.cluster["a"].address, sandbox.base, seed, "1"]
                let result = try await sandbox.workspace.start(["python3", "-B", script] + arguments).end(within: 300)
                #expect(result.output.contains("6 images with equal answers"), "\(result)")
            }
        }

        @Test func `the history counts the warning of an export, once for all platforms`() async throws {
            try await ProxySandbox.with(["a"]) { sandbox in
                let node: TestNode = try sandbox.cluster["a"]
                let output: String = "type=image,push=true,delta=true,name=\(sandbox.registry.host)/new:1"
                try await node.mustBuild(
                    try sandbox.workspace.context("FROM scratch\nCOPY Dockerfile /\n"), base: sandbox.cluster.base,
                    ["--platform", "linux/amd64,linux/arm64", "--cache-to", "type=inline", "-o", output])
                try await eventually("the record has the warning") {
                    try await node.command(["history", "ls", "--format", "json"]).output.contains(#""warnings":1"#)
                }
            }
        }

        @Test func `any node appends without a download, and an unchanged build keeps its digest`() async throws {
            try await ProxySandbox.with { sandbox in
                try await sandbox.connect()
                #expect(try await push("1", sandbox).log.contains("WARN: delta: found no previous image"))
                let (a, b) = (try sandbox.cluster["a"], try sandbox.cluster["b"])
                try await a.drain([a])
                try await sandbox.connect([b.address])
                let (second, again) = (try await push("2", sandbox), try await push("2", sandbox))
                let digests = [second, again].map { $0.metadata.firstMatch(of: /"containerimage.digest": "\S+"/)?.0 }
                #expect(second.keepsLayers && digests[0] != nil && digests[0] == digests[1], "\(second.log)")
                #expect(second.metadata.contains(/"peerbuild.delta.new-bytes": "?\d{2,3}\b/), "\(second.metadata)")
                #expect(try downloads(sandbox) == 0)

                _ = try await push("3", sandbox, flags: "--provenance=true")
                let inspect =
                    "docker buildx imagetools inspect \(sandbox.registry.host)/app --format '{{json .Provenance}}'"
                let provenance = try await sandbox.start(inspect, in: "/").end().output
                #expect(provenance.contains(/"peerbuild_previous_image": "\S+\/app@sha256:/), "\(provenance)")

                // The files of an ordinary export are read from its layers, once.
                _ = try await push("4", sandbox, "rewrite-timestamp=true")
                for version in ["5", "6"] { #expect(try await push(version, sandbox).keepsLayers) }
                #expect(try downloads(sandbox) == 1)
            }
        }

        @Test func `a refresh, a revocation, a new base and another repository start a new chain`() async throws {
            try await ProxySandbox.with(["a"]) { sandbox in
                try await sandbox.connect()
                _ = try await push("1", sandbox)
                #expect(try await push("2", sandbox, flags: "--no-cache").log.contains("because of --no-cache"))
                let revoked = try await sandbox.cluster["a"].command(["cache", "revoke", "--since", "1h"])
                try #require(revoked.status == 0, "\(revoked)")
                #expect(try await push("3", sandbox).log.contains("results were revoked"))
                #expect(try await push("4", sandbox).keepsLayers)
                let both = try await push("5", sandbox, to: ["app", "public"])
                #expect(both.log.contains("/public does not have layer") && !both.keepsLayers, "\(both.log)")
                let named = "delta=\(sandbox.registry.host)/app,rewrite-timestamp=true"
                #expect(try await push("6", sandbox, to: ["other"], named).keepsLayers)
                try await sandbox.push("FROM base\nRUN echo >/new", as: sandbox.base + ":new")
                #expect(
                    try await push("7", sandbox, from: sandbox.base + ":new").log.contains("base image has changed"))
                // Now the base is the first layers of the previous one.
                #expect(try await push("8", sandbox).log.contains("base image has changed"))
            }
        }

        @Test func `what prevents the saving is named, and the image is right`() async throws {
            try await ProxySandbox.with(["a"]) { sandbox in
                try await sandbox.connect()
                _ = try await push("1", sandbox, "delta=true")
                #expect(
                    try await push("2", sandbox, "delta=true").log.contains(
                        "only in their times; add rewrite-timestamp"))
                #expect(
                    try await push("3", sandbox, flags: "--cache-to type=inline").log.contains("an inline cache needs"))
                let zstd = "delta=true,rewrite-timestamp=true,compression=zstd,force-compression=true"
                let context = try sandbox.workspace.context("")
                for (version, expected) in [("4", "delta: "), ("5", "reused")] {
                    try Data(Self.dockerfile(from: sandbox.base, version).utf8).write(
                        to: URL(filePath: context + "/Dockerfile"))
                    let output = "-o type=image,name=\(sandbox.registry.host)/app,push=true,\(zstd)"
                    let script = "docker buildx build --build-arg SOURCE_DATE_EPOCH=1 \(output) ."
                    let log = try await sandbox.start(script, in: context).end().errors
                    #expect(
                        log.contains(expected) && log.contains("exporting all layers") == (version == "4"), "\(log)")
                }

                let refused = try await sandbox.start("docker buildx build -o type=image,delta=no .", in: context).end()
                #expect(refused.errors.contains("invalid exporter attribute delta=no"), "\(refused.errors)")

                _ = try await push("6", sandbox)
                let large = "find \(sandbox.registry.directory) -name data -size +100k -size -900k -delete"
                _ = try await sandbox.workspace.check(["sh", "-c", large])
                #expect(try await push("7", sandbox).log.contains("does not have layer"))
            }
        }

        @Test(.enabled(if: TestBucket.Server.minio.executable != nil, "set PEERBUILD_TEST_MINIO"))
        func `a runner gets the files of the previous image from the bucket`() async throws {
            try await TestBucket.with { bucket in
                try await ProxySandbox.with(["a"]) { sandbox in
                    for version in ["1", "2"] {
                        let cluster = try await bucket.cluster(["n" + version])
                        try await sandbox.connect(cluster.nodes.map(\.address))
                        #expect(try await push(version, sandbox).keepsLayers == (version == "2"))
                        try await bucket.flush(cluster)
                        await bucket.lose(cluster)
                    }
                    #expect(try downloads(sandbox) == 0)
                }
            }
        }

        @Test func `a saved image keeps layers, and the restrictions of their hidden files`() async throws {
            try await ProxySandbox.with(["a"]) { sandbox in
                let node = try sandbox.cluster["a"]
                func save(_ dockerfile: String, _ flags: [String] = []) async throws -> (log: String, isSecret: Bool) {
                    let context = try sandbox.workspace.context(
                        dockerfile, ["secret": "marker", "large": String(repeating: "x", count: 100_000)])
                    let output = "type=image,name=app,save=true,delta=true,rewrite-timestamp=true"
                    let common = [
                        "--secret", "id=s,src=\(context)/secret", "--build-arg", "SOURCE_DATE_EPOCH=1", "-o", output,
                    ]
                    let log = try await node.command(["build", "--progress", "plain", context] + common + flags).errors
                    let listed = try await node.command(["image", "ls", "--format", "json"]).output
                    return (
                        log,
                        listed.split(separator: "\n").contains {
                            $0.contains("latest") && $0.contains("\"secret\":true")
                        }
                    )
                }
                let plain = "FROM scratch\nCOPY large /\n"
                let stage = "FROM \(sandbox.base)\nRUN --mount=type=secret,id=s cp /run/secrets/s /\n"
                _ = try await save(stage + "FROM scratch\nCOPY --from=0 /s /\nCOPY large /\n")
                let second = try await save(plain)
                #expect(
                    second.isSecret && second.log.contains("reused") && !second.log.contains("all layers"),
                    "\(second.log)")
                #expect(try await !save(plain, ["--no-cache"]).isSecret)
            }
        }
    }
}
