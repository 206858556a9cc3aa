internal import Foundation
internal import Testing

extension EndToEnd {
    /// The user-facing reports of a cluster build: the nodes of steps, the summary, and `peerbuild why`.
    @Suite struct Why {
        private static let dockerfile = """
            FROM base
            ARG VERSION=1
            ARG NPM_TOKEN
            ENV MODE=slow
            COPY src /src
            RUN echo $NPM_TOKEN > /last

            """

        /// A change on top of the previous ones, and what `why` then reports for the last step.
        private struct Change {
            var edit = ("", "")
            var files: [String: String] = [:]
            var flags: [String] = []
            var says: [String]
        }

        private static let secrets = ["first-secret-value", "second-secret-value"]
        private static let changes = [
            Change(says: ["no similar earlier build"]),
            Change(says: ["was cached"]),
            Change(
                files: ["src/a.c": "2", "src/b.c": "1", "unread": "1"],
                says: ["] COPY src /src:\n      src/a.c changed\n      src/b.c was added\n$"]),
            Change(
                flags: ["--build-arg", "VERSION=2"], says: ["argument VERSION changed from its default to \"2\"\n$"]),
            Change(flags: ["--build-arg", "NPM_TOKEN=\(secrets[0])"], says: ["argument NPM_TOKEN was added"]),
            Change(flags: ["--build-arg", "NPM_TOKEN=\(secrets[1])"], says: ["argument NPM_TOKEN changed\n$"]),
            Change(edit: ("slow", "fast"), says: ["variable MODE changed"]),
            Change(edit: ("RUN echo", "RUN echo -n"), says: ["the command changed; it was `RUN echo"]),
            Change(edit: ("RUN", "RUN --mount=type=tmpfs,target=/t"), says: ["the mount at /t was added"]),
            Change(edit: ("COPY", "RUN true\nCOPY"), says: ["RUN true:\n      the step is new in this build\n$"]),
            Change(flags: ["--no-cache"], says: ["--no-cache"]),
        ]

        @Test func `any node reports the cause of a cache miss, whichever node coordinated the builds`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                var (dockerfile, files) = (Self.dockerfile, ["src/a.c": "1"])
                for (number, change) in Self.changes.enumerated() {
                    dockerfile = dockerfile.replacingOccurrences(of: change.edit.0, with: change.edit.1)
                    files.merge(change.files) { $1 }
                    let context = try workspace.context(dockerfile, files)
                    let built = try await cluster.nodes[number % 2].mustBuild(context, base: cluster.base, change.flags)
                    var answer = try await cluster.nodes[1 - number % 2].command(["why", "> /last"])
                    answer.output += "$"
                    let text = answer.output
                    let wrong = change.says.filter { !text.contains($0) } + Self.secrets.filter { text.contains($0) }
                    #expect(wrong.isEmpty, "\(number): \(answer)")
                    guard number == 0 else { continue }
                    let parts = ["/last @", "\nBuilt in ", "0 cached, 2 ran at ", "critical path", "on one node"]
                    let missing = parts.filter { !built.errors.contains($0) }
                    #expect(missing.isEmpty, "\(built)")
                }
                let coordinator = cluster.nodes[0]
                let context = try workspace.context(dockerfile, files)
                // Peers' leases keep a result for a moment.
                try await eventually("why reports the pruned result", within: 120) { () async throws -> Bool in
                    _ = try await coordinator.command(["prune", "--all"])
                    let quiet = try await coordinator.mustBuild(context, base: cluster.base, ["-q"])
                    #expect(!quiet.errors.contains("Built in"))
                    return try await coordinator.command(["why", "> /last"]).output.contains("garbage-collected")
                }
                #expect(try await coordinator.command(["why", "make"]).errors.contains("RUN true"))
            }
        }
    }
}
