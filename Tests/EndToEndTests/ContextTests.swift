internal import Foundation
internal import Testing

/// The transfer of a client's build context to the coordinator.
extension EndToEnd {
    @Suite struct Contexts {
        private static let largeBytes = 2_000_000
        private static let addedBytes = 30_000

        @Test func `after a change to COPY and .dockerignore, only new files are uploaded`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let a = try cluster["a"]
                let steps = "FROM base\nCOPY large /large\nCOPY sub /sub\n"
                let context = try workspace.context(steps, ["sub/kept": "kept", "sub/ignored": "ignored"])
                for (name, bytes) in [("large", Self.largeBytes), ("added", Self.addedBytes)] {
                    try await workspace.check(["sh", "-c", "head -c \(bytes) /dev/urandom > \(context)/\(name)"])
                }
                let first = try await Self.build(context, at: a, cluster.base, workspace, to: "first")
                #expect(try Self.uploaded(first) == Self.largeBytes + "kept".utf8.count + "ignored".utf8.count)

                try Data((steps + "COPY added /added\n").utf8).write(to: URL(fileURLWithPath: context + "/Dockerfile"))
                try Data("sub/ignored\n".utf8).write(to: URL(fileURLWithPath: context + "/.dockerignore"))
                let second = try await Self.build(context, at: a, cluster.base, workspace, to: "second")
                #expect(try Self.uploaded(second) == Self.addedBytes)
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])

                // A node that has never seen the client.
                let alone = try TestNode("alone", in: workspace, keyFile: nil)
                try await alone.start()
                let fresh = try await Self.build(context, at: alone, cluster.base, workspace, to: "fresh")
                try await alone.stop()
                #expect(try Self.uploaded(fresh) == Self.largeBytes + Self.addedBytes + "kept".utf8.count)
                let listing = try await Self.listing(of: "second", workspace)
                #expect(try await Self.listing(of: "fresh", workspace) == listing)
                #expect(listing.contains("./sub/kept") && !listing.contains("ignored"))
            }
        }

        @Test func `a fresh checkout sends only its changes, to any node, and nothing that is ignored`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let origin = try await Self.makeRepository(in: workspace)
                // A checkout serves only its own scope: not a child, a sibling or the parent, on this node or a peer.
                let jobs: [(node: String, scope: String?, isReused: Bool)] = [
                    ("a", nil, false), ("a", nil, true), ("b", nil, true), ("a", "shop/pr", false),
                    ("b", "blog", false), ("b", "shop", false), ("b", "shop/pr", true),
                ]
                for (number, job) in jobs.enumerated() {
                    let bytes = try await Self.buildCheckout(
                        number, of: origin, at: try cluster[job.node], scope: job.scope, cluster.base, workspace)
                    #expect(job.isReused ? bytes < 2_000 : bytes > Self.largeBytes, "job \(number): \(bytes)")
                }
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        @Test func `peerbuild build finds changes that keep size and time, and --no-cache sends everything`()
            async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let context = try workspace.context("FROM scratch\nCOPY data /\n", ["data/small": ""])
                // Files of this size are not among those whose content a node compares for other clients.
                let (large, data) = (100_000, context + "/data")
                let edits: [(script: String, flags: [String], bytes: Int)] = [
                    ("head -c \(large) /dev/urandom > one && head -c \(large) /dev/urandom > two", [], 2 * large),
                    ("true", [], 0), ("mv two one", [], large), ("printf changed | dd of=one conv=notrunc", [], large),
                    ("true", ["--no-cache"], large), ("true", ["--no-cache-filter", "stage-0"], large), ("true", [], 0),
                ]
                for (number, edit) in edits.enumerated() {
                    try await workspace.check(["sh", "-c", "cd \(data) && \(edit.script) && touch -d @5.5 *"])
                    let result = try await Self.build(
                        context, at: try cluster["a"], cluster.base, workspace, to: "out\(number)", flags: edit.flags)
                    #expect(try Self.uploaded(result) == edit.bytes, "\(edit)")
                    try await workspace.check(["diff", "-r", data, "\(workspace.path)/out\(number)"])
                }
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        /// buildkitd 0.32 compares each file's metadata with the previous build of the same directory name.
        @Test(.enabled(if: buildx != nil, "PEERBUILD_TEST_BUILDX names no docker-buildx"))
        func `for buildx, a node keeps only files that the last build at any node had too`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let context = try workspace.context("")
                let environment = ["BUILDX_CONFIG": workspace.path + "/buildx", "DOCKER_CONFIG": workspace.path]
                func run(_ arguments: [String]) async throws -> Command.Result {
                    let result = try await workspace.run([try #require(buildx)] + arguments, environment: environment)
                    try #require(result.status == 0, "\(result.errors)")
                    return result
                }
                for name in ["a", "b"] {
                    _ = try await run(["create", "--name", name, "--driver", "remote", try cluster[name].address])
                }
                try await workspace.check(["sh", "-c", "head -c \(Self.largeBytes) /dev/urandom > \(context)/large"])
                // The file `edited` is too large for the content check. Only its length shows that it has changed.
                let builds: [(node: String, text: String, copied: String, flags: [String], sendsLarge: Bool)] = [
                    ("a", "1", "edited", [], true), ("b", "22", "edited", [], true), ("a", "3", "edited", [], false),
                    ("a", "44", "edite?", [], false), ("a", "5", "edited", [], false),
                    ("b", "5", "edited", [], false), ("a", "6", "edited", ["--no-cache"], true),
                    ("b", "6", "edited", [], false),
                ]
                for (number, build) in builds.enumerated() {
                    let (text, output) = (
                        String(repeating: "x", count: 20_000) + build.text, "\(workspace.path)/\(number)"
                    )
                    try await workspace.check([
                        "sh", "-c", "cd \(context) && printf \(text) > edited && touch -d @5.5 edited",
                    ])
                    try Data("FROM scratch\nCOPY large \(build.copied) /\n".utf8)
                        .write(to: URL(fileURLWithPath: context + "/Dockerfile"))
                    let result = try await run(
                        ["--builder", build.node, "build", "--progress", "rawjson", "-o", output, context] + build.flags
                    )
                    #expect(try workspace.text(of: output + "/edited").dropFirst(20_000) == build.text, "\(build)")
                    #expect(try (Self.uploaded(result) >= Self.largeBytes) == build.sendsLarge, "\(build)")
                }
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        /// buildkitd 0.32 gives these link counts, and has `user.*` attributes in a `tar` output but not in a layer.
        @Test func `steps see the client's link counts, and its attributes reach no layer`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let dockerfile = """
                    FROM base AS step
                    COPY d /copied
                    RUN --mount=target=/ro --mount=target=/rw,rw --mount=source=d/single,target=/file \\
                        --mount=type=cache,from=files,source=d,target=/cache \\
                        busybox stat -c %h /file /ro/d/* /rw/d/* /cache/* /copied/* > /counts
                    FROM scratch
                    COPY --from=step /counts /copied/single /
                    """
                let context = try workspace.context(dockerfile, ["d/single": "1", "d/first": "2"])
                let script = """
                    cd \(context)/d && ln first second && setfattr -n user.origin -v private-address single &&
                    cd \(workspace.path) && \(try TestNode.binary()) build --addr \(try cluster["a"].address) \\
                        --build-context \(cluster.base.argument) --build-context files=\(context) -o type=tar,dest=files.tar \\
                        -o type=oci,dest=image.tar,compression=uncompressed \(context) &&
                    tar xOf files.tar counts | xargs && grep -l private-address files.tar image.tar
                    """
                #expect(try await workspace.check(["sh", "-c", script]) == "1 2 2 1 2 2 1 2 2 1 2 2 1\nfiles.tar\n")
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        /// Creates a repository with a large file and an ignored one, and returns its path.
        private static func makeRepository(in workspace: Workspace) async throws -> String {
            let files = [".dockerignore": ".git\nignored\n", "ignored": "marker", "edited": "old"]
            let origin = try workspace.context("FROM scratch\nCOPY . /\n", files)
            let commit = """
                cd \(origin) && head -c \(largeBytes) /dev/urandom > large && git init -q && git add -A &&
                git -c user.name=test -c user.email=test@localhost commit -qm first
                """
            try await workspace.check(["sh", "-c", commit])
            return origin
        }

        /// Builds a fresh checkout with one edit, checks the result, and returns the number of bytes uploaded.
        private static func buildCheckout(
            _ number: Int, of origin: String, at node: TestNode, scope: String?, _ base: BaseImage,
            _ workspace: Workspace
        ) async throws -> Int {
            let (job, output) = ("\(workspace.path)/job\(number)", "out\(number)")
            let checkout = "git clone -q \(origin) \(job) && printf no\(number) > \(job)/edited"
            try await workspace.check(["sh", "-c", checkout])
            let flags = scope.map { ["--scope", $0] } ?? []
            let result = try await build(job, at: node, base, workspace, to: output, flags: flags)
            let compare = "rm -rf \(job)/.git \(job)/ignored && diff -r \(job) \(workspace.path)/\(output)"
            try await workspace.check(["sh", "-c", compare])
            return try uploaded(result)
        }

        /// Runs a build that must succeed, with JSON progress, and exports it to a directory of the workspace.
        private static func build(
            _ context: String, at node: TestNode, _ base: BaseImage, _ workspace: Workspace, to directory: String,
            flags: [String] = []
        ) async throws -> Command.Result {
            let result = try await workspace.run(
                [
                    try TestNode.binary(), "build", "--addr", node.address, "--progress", "rawjson", "--build-context",
                    base.argument, "-o", "type=local,dest=\(workspace.path)/\(directory)", context,
                ] + flags, environment: ["SOURCE_DATE_EPOCH": ""])
            guard result.status == 0 else {
                throw HarnessFailure("the build exits \(result.status): \(result.errors)\nlog: \(node.log)")
            }
            return result
        }

        /// All entries of a directory of the workspace and the checksums of its files.
        private static func listing(of directory: String, _ workspace: Workspace) async throws -> String {
            let listing =
                "find . -type f -exec sha256sum {} + | sort; find . -printf '%p %y %m %U %G %n %l\\n' | sort"
            return try await workspace.check(["sh", "-c", "cd \(workspace.path)/\(directory) && \(listing)"])
        }

        /// Returns the number of context bytes that were uploaded.
        private static func uploaded(_ result: Command.Result) throws -> Int {
            let lines = result.errors.split(separator: "\n")
            let statuses = lines.flatMap { line in
                (try? JSONDecoder().decode(Progress.self, from: Data(line.utf8)))?.statuses ?? []
            }
            guard let bytes = statuses.filter({ $0.id == "transferring context:" }).map({ $0.current ?? 0 }).max()
            else {
                throw HarnessFailure("no progress of the context: \(result.errors)")
            }
            return bytes
        }

        private struct Progress: Decodable {
            struct Status: Decodable {
                var id: String
                var current: Int?
            }
            var statuses: [Status]?
        }
    }
}

private let buildx = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"]
