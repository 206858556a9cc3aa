internal import Foundation
internal import Testing

/// A fresh checkout shares the content of an earlier one, but not its metadata.
extension EndToEnd {
    @Suite struct SharedCheckouts {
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

            /// The inodes of the node that have the large file's content.
            func inodes() async throws -> [Substring] {
                try await shell("find \(cluster["a"].root) -type f -size 2000000c -printf '%i\\n' | sort -u")
                    .split(separator: "\n")
            }

            func finish() async throws {
                try await workspace.check([TestNode.binary(), "store", "verify", "--root", cluster["a"].root])
                #expect(try await cluster.stopAndFindLeftovers(in: workspace) == [])
            }
        }

        @Test(arguments: [["job", "job", "job"], ["first", "second", "third"]])
        func `consecutive jobs add no copies of a file, and each has its own metadata`(
            directories: [String]
        ) async throws {
            try await withWorkspace { workspace in
                let jobs = try await Jobs(in: workspace)
                for number in 0...2 { try await jobs.build(number, in: directories[number]) }
                // A job mounts its context, its step writes a copy, and its export mounts another.
                try await eventually("the deduplication of earlier jobs", within: 120) {
                    (1...3).contains(try await jobs.inodes().count)
                }
                try await jobs.finish()
            }
        }
    }
}
