internal import Foundation
internal import Testing

/// What steps see of earlier steps, and what that costs on small disks.
extension EndToEnd {
    @Suite struct LayerStorage {
        /// Starts a node on a tmpfs with these mount options.
        private func node(on options: String, in workspace: Workspace, _ more: [String] = []) async throws -> TestNode {
            let root = try workspace.addMemoryFileSystem("a", bytes: 500 << 20)
            try await workspace.check(["mount", "-o", "remount," + options, root])
            let node = try TestNode("a", in: workspace, keyFile: nil, more: more)
            try await node.start()
            return node
        }

        /// Git 2.39 compares inodes and ctimes with its index, and `diff-index` and `apply --index` do not refresh that.
        @Test func `a checkout is clean on its node, and a step on another node gets the remedy`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let refresh = "git update-index -q --refresh"
                for (name, step) in [("a", GitCheckout.check), ("b", "RUN \(refresh)\nRUN \(GitCheckout.commands)\n")] {
                    let context = try workspace.context(GitCheckout.create("text") + step)
                    try await GitCheckout.addProgram(to: context, in: workspace)
                    let result = try await cluster["a"].mustBuild(
                        context, base: cluster.base,
                        ["--build-arg", "PEERBUILD_CONSTRAINT=org.mobyproject.buildkit.worker.hostname=\(name)"])
                    #expect(
                        result.errors.ranges(of: "run `\(refresh)`").count == (name == "a" ? 0 : 1), "\(result.errors)")
                }
            }
        }

        /// On a read-only mount, `git update-index -q --refresh` of Git 2.39 exits with 128 and prints nothing.
        @Test func `the remedy names a checkout where the step has mounted it, and works there`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let mounting = """
                    FROM base
                    COPY git /
                    RUN --mount=from=git,source=/src,target=/read-only --mount=from=git,source=/bin,target=/other \
                    --mount=from=git,target=/all,rw cd /all/src && git update-index -q --refresh && git diff-index --quiet HEAD

                    """
                var log = ""
                for (name, stage) in [("a", ""), ("b", mounting)] {
                    let context = try workspace.context(GitCheckout.create("text") + stage)
                    try await GitCheckout.addProgram(to: context, in: workspace)
                    log = try await cluster["a"].mustBuild(
                        context, base: cluster.base,
                        ["--build-arg", "PEERBUILD_CONSTRAINT=org.mobyproject.buildkit.worker.hostname=\(name)"]
                    ).errors
                }
                let notices = log.matches(of: /peerbuild: (\S+) was restored.*; (add `rw`|run)/).map {
                    "\($0.1) \($0.2)"
                }
                #expect(notices.sorted() == ["/all/src run", "/read-only add `rw`"], "\(log)")
            }
        }

        @Test func `garbage collection frees inodes`() async throws {
            try await withWorkspace { workspace in
                let base = try await BaseImage.make(in: workspace, applets: ["sh", "seq"])
                let node = try await node(on: "nr_inodes=3000", in: workspace)
                for number in 0..<5 {
                    let step = "RUN for i in $(seq 800); do echo \(number) $i >$i || exit; done"
                    try await node.mustBuild(workspace.context("FROM base\n\(step)\n"), base: base)
                }
                #expect(node.log.contains("to free inodes"))
            }
        }

        @Test func `files are deduplicated before a result is evicted`() async throws {
            try await withWorkspace { workspace in
                let base = try await BaseImage.make(in: workspace)
                let node = try await node(on: "size=500m", in: workspace, ["--cache-max", "48MB"])
                // The layers have too little in common to supersede each other.
                let contexts = try (0..<6).map {
                    try workspace.context(
                        "FROM base\nRUN yes | head -c 4000000 >/same; yes \($0) | head -c 5000000 >/own\n")
                }
                for context in contexts + contexts { try await node.mustBuild(context, base: base) }
                #expect(try await node.status().counters.verticesExecuted == 6, "\(node.log)")
                #expect(try node.storedFiles("same").count < 6)
            }
        }

        @Test func `a layer of the image is compressed while the next step runs, and is not pushed if that fails`()
            async throws
        {
            try await CorruptibleCluster.with(["a", "b"]) { test in
                let (a, b) = (try test.cluster["a"], try test.cluster["b"])
                let context = try test.workspace.context(
                    """
                    FROM base AS tools
                    RUN head -c 5000000 /dev/urandom >/unused; echo >/tool
                    FROM base
                    RUN --mount=from=tools,target=/tools head -c 3000000 /dev/urandom >/used
                    RUN sleep 600

                    """)
                let build = try a.startBuild(
                    context, base: test.cluster.base,
                    [
                        "--build-arg", "PEERBUILD_CONSTRAINT=org.mobyproject.buildkit.worker.hostname=b",
                        "-o", "type=image,name=\(test.registry)/app,push=true,compression=zstd",
                    ])
                let packed = try await eventually("b has a blob", within: 120, state: { build.errors }) {
                    try test.files(below: b.root + "/layer-blobs/packed").first { $0.contains("-zstd-") }
                }
                #expect(try b.layers(with: "used").contains { packed.contains("\($0)".suffix(64)) })
                build.send(SIGINT)
                #expect(try await build.end().status != 0)
                #expect(
                    try await !test.workspace.check(["curl", "-s", test.registry + "/v2/_catalog"]).contains("app"))
            }
        }
    }
}
