internal import Foundation
internal import Testing

/// A fresh checkout takes over the files of an earlier one, but never those that something else needs.
extension EndToEnd {
    @Suite struct ContextRecycling {
        /// One node, and a repository with a large file.
        private struct Jobs {
            let workspace: Workspace
            let cluster: TestCluster
            let origin: String

            init(in workspace: Workspace) async throws {
                self.workspace = workspace
                cluster = try await TestCluster.start(["a"], in: workspace)
                origin = try workspace.context("", [".dockerignore": ".git\n", "edited": "old", "sub/small": "small"])
                try await shell(
                    """
                    cd \(origin) && head -c 2000000 /dev/urandom > large && git init -q && git add -A &&
                    git -c user.name=test -c user.email=test@localhost commit -qm first
                    """)
            }

            @discardableResult
            func shell(_ script: String) async throws -> String { try await workspace.check(["sh", "-c", script]) }

            /// Returns the path of a new checkout; the client has one shared key per directory.
            func checkout(_ number: Int, in name: String) async throws -> String {
                let job = "\(workspace.path)/\(name)"
                try await shell(
                    """
                    rm -rf \(job) && git clone -q \(origin) \(job) && cd \(job) && chmod 6\(number)0 large &&
                    touch -d @170000000\(number).5 large sub/* Dockerfile .dockerignore && printf no\(number) > edited
                    """)
                return job
            }

            func flags(_ dockerfile: String) throws -> [String] {
                ["-f", try workspace.write(dockerfile, to: "Dockerfile-\(UUID().uuidString)")]
            }

            /// Builds a checkout, and compares it with the context that a step sees.
            func build(_ number: Int, in name: String) async throws {
                let (job, output) = (try await checkout(number, in: name), "\(workspace.path)/out\(number)")
                let dockerfile = """
                    FROM base AS step
                    RUN --mount=target=/src cp -a /src /copy
                    FROM scratch
                    COPY --from=step /copy /
                    """
                try await cluster["a"].mustBuild(job, base: cluster.base, flags(dockerfile) + ["-o", output])
                let times = "stat -c '%n %a %Y' large sub/small && cksum edited large sub/small"
                #expect(try await shell("cd \(output) && \(times)") == shell("cd \(job) && \(times)"))
            }

            /// The inode numbers of the large file in the layers of contexts.
            func inodes() async throws -> [Substring] {
                let layers = try cluster["a"].root + "/snapshots/layers"
                return try await shell("find \(layers) -path '*/fs/large' -links +1 -printf '%i\\n'").split(
                    separator: "\n")
            }

            func finish() async throws {
                try await workspace.check([TestNode.binary(), "store", "verify", "--root", cluster["a"].root])
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        @Test(arguments: [["job", "job", "job"], ["first", "second", "third"]])
        func `consecutive jobs share one copy of a file, with each job's metadata`(directories: [String]) async throws {
            try await withWorkspace { workspace in
                let jobs = try await Jobs(in: workspace)
                try await jobs.build(0, in: directories[0])
                let first = try await jobs.inodes()
                for number in 1...2 { try await jobs.build(number, in: directories[number]) }
                #expect(try await jobs.inodes() == first && first.count == 1)
                try await jobs.finish()
            }
        }

        @Test func `the context of a client that has returned to it is kept`() async throws {
            try await withWorkspace { workspace in
                let jobs = try await Jobs(in: workspace)
                for (number, name) in ["developer", "developer", "job"].enumerated() {
                    try await jobs.build(number, in: name)
                }
                #expect(try await Set(jobs.inodes()).count == 2)
                try await jobs.finish()
            }
        }

        @Test func `the context of a running build is kept after its last COPY`() async throws {
            try await withWorkspace { workspace in
                let jobs = try await Jobs(in: workspace)
                let (node, job) = (try jobs.cluster["a"], try await jobs.checkout(0, in: "job"))
                let flags = try jobs.flags("FROM base\nCOPY . /src\nRUN echo started-$((6*7)); sleep 300")
                let running = try node.startBuild(job, base: jobs.cluster.base, flags)
                try await eventually("the step runs", state: { running.errors }) {
                    running.errors.contains("started-42")
                }
                let first = try #require(try await jobs.inodes().first)
                try await jobs.build(1, in: "job")
                let layers = try await jobs.shell("find \(node.root)/snapshots/layers -inum \(first) -printf '%Ts'")
                #expect(layers == "1700000000")
                running.send(SIGINT)
                _ = try await running.end()
                try await jobs.finish()
            }
        }
    }
}
