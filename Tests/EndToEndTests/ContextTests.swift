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

        @Test func `with context-git-index off, a checkout is sent in full and its index is not`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(
                    ["a"], in: workspace, environment: ["PEERBUILD_CONTEXT_GIT_INDEX": "false"])
                let origin = try await Self.makeRepository(in: workspace)
                for number in 0..<2 {
                    let bytes = try await Self.buildCheckout(
                        number, of: origin, at: try cluster["a"], scope: nil, cluster.base, workspace)
                    // The index alone has more than 300 bytes.
                    #expect((Self.largeBytes..<Self.largeBytes + 200).contains(bytes), "job \(number): \(bytes)")
                }
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        @Test func `--no-cache finds an edit that the index hides, even after a build that missed it`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let (a, job) = (try cluster["a"], workspace.path + "/job")
                let origin = try await Self.makeRepository(in: workspace)
                _ = try await Self.buildCheckout(0, of: origin, at: a, scope: nil, cluster.base, workspace)
                let checkout = """
                    git clone -q \(origin) \(job) && cd \(job) && touch -d @5.5 large && git update-index --refresh &&
                    printf edited | dd of=large conv=notrunc && touch -d @5.5 large
                    """
                try await workspace.check(["sh", "-c", checkout])
                var uploads: [Bool] = []
                for (number, flags) in [[], ["--no-cache"], ["--no-cache"]].enumerated() {
                    let output = "exact\(number)"
                    let result = try await Self.build(job, at: a, cluster.base, workspace, to: output, flags: flags)
                    uploads.append(try Self.uploaded(result) >= Self.largeBytes)
                    guard !flags.isEmpty else { continue }
                    try await workspace.check(["cmp", job + "/large", "\(workspace.path)/\(output)/large"])
                }
                #expect(uploads == [false, true, false])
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
            // A fixed time keeps the large file older than the index.
            let checkout = """
                git clone -q \(origin) \(job) && cd \(job) && touch -d @170000000\(number).5 large &&
                git update-index --refresh && printf no\(number) > edited
                """
            try await workspace.check(["sh", "-c", checkout])
            let flags = scope.map { ["--scope", $0] } ?? []
            let result = try await build(job, at: node, base, workspace, to: output, flags: flags)
            let compare = "rm -rf \(job)/.git \(job)/ignored && diff -r \(job) \(workspace.path)/\(output)"
            try await workspace.check(["sh", "-c", compare])
            return try uploaded(result)
        }

        /// Git 2.39 records a converted file in the index with its own size and time, and the unconverted blob's id.
        @Test(arguments: [".gitattributes", "\u{e9}/.gitattributes", ".git/info/attributes"])
        func `a file that Git converts to the same size is not taken from an earlier checkout`(
            attributes: String
        ) async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let origin = try workspace.context(
                    "FROM scratch\nCOPY . /\n", [".dockerignore": ".git\n**/.gitattributes\n"])
                // With this many similar files, the sample is unlikely to include the converted one. The names of the
                // two directories differ only in Unicode normalization.
                let commit = """
                    cd \(origin) && git init -q && mkdir \u{e9} e\u{301} && echo '*.txt text' > e\u{301}/.gitattributes &&
                    echo '200.txt filter=upper' > \(attributes) &&
                    for n in $(seq 400); do seq -f "line $n %g" 1000 > \u{e9}/$n.txt; done && git add -A &&
                    git -c user.name=test -c user.email=test@localhost commit -qm first
                    """
                try await workspace.check(["sh", "-c", commit])
                let filter = "-c filter.upper.smudge='tr a-z A-Z' -c filter.upper.clean='tr A-Z a-z'"
                for (number, options) in ["", filter].enumerated() {
                    let (job, output) = ("\(workspace.path)/job\(number)", "out\(number)")
                    let checkout = """
                        git clone -qn \(options) \(origin) \(job) && cd \(job) &&
                        cp -r \(origin)/.git/info .git && git reset -q --hard &&
                        touch -d @170000000\(number).5 \u{e9}/*.txt && git update-index --refresh &&
                        grep -q \(number == 0 ? "line" : "LINE") \u{e9}/200.txt
                        """
                    try await workspace.check(["sh", "-c", checkout])
                    let result = try await Self.build(job, at: try cluster["a"], cluster.base, workspace, to: output)
                    let bytes = try Self.uploaded(result)
                    #expect(number == 0 || bytes < 1 << 20, "\(bytes)")
                    let compare = "diff -rq -x .git -x .gitattributes \(job) \(workspace.path)/\(output)"
                    try await workspace.check(["sh", "-c", compare])
                }
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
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
            guard let bytes = statuses.filter({ $0.id == "transferring context:" }).map(\.current).max() else {
                throw HarnessFailure("no progress of the context: \(result.errors)")
            }
            return bytes
        }

        private struct Progress: Decodable {
            struct Status: Decodable {
                var id: String
                var current: Int
            }
            var statuses: [Status]?
        }
    }
}
