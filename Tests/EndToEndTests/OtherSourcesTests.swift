internal import Foundation
internal import Testing

/// A cache mount for a tool that goes by modification times, and checkouts of several branches.
extension EndToEnd {
    @Suite struct OtherSources {
        /// Compiles like make, and appends each source that it has compiled to a log in the mount.
        private static func dockerfile(id: String, hasEarlierWriter: Bool) -> String {
            let run = "RUN --mount=type=cache,id=\(id),target=/t"
            return """
                FROM base AS build
                \(hasEarlierWriter ? "\(run) echo dependencies >>/t/log" : "")
                COPY code /
                \(run) [ /t/program -nt /code ] || { cp /code /t/program; cat /code >>/t/log; }; cp /t/program /t/log /
                FROM scratch
                COPY --from=build /program /log /

                """
        }

        private static func checkout(
            _ code: String, in workspace: Workspace, id: String = "target", hasEarlierWriter: Bool = false,
            secondsAgo: Double = 100
        ) throws -> String {
            let context = try workspace.context(
                dockerfile(id: id, hasEarlierWriter: hasEarlierWriter), ["code": code + "\n"])
            try FileManager.default.setAttributes(
                [.modificationDate: Date(timeIntervalSinceNow: -secondsAgo)], ofItemAtPath: context + "/code")
            return context
        }

        /// Returns the program, and then the log.
        private static func build(
            _ context: String, at name: String, _ cluster: TestCluster, _ workspace: Workspace
        ) async throws -> [Substring] {
            let out = context + "-out"
            let node = "PEERBUILD_CONSTRAINT=org.mobyproject.buildkit.worker.hostname=\(name)"
            try await cluster[name].mustBuild(context, base: cluster.base, ["-o", out, "--build-arg", node])
            return try (workspace.text(of: out + "/program") + workspace.text(of: out + "/log")).split(separator: "\n")
        }

        @Test(arguments: [false, true])
        func `an earlier checkout gets no outputs of another branch, and a later one stays warm`(
            hasEarlierWriter: Bool
        ) async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let first: [Substring] = hasEarlierWriter ? ["dependencies"] : []
                func build(_ code: String, at name: String, secondsAgo: Double) async throws -> [Substring] {
                    let context = try Self.checkout(
                        code, in: workspace, hasEarlierWriter: hasEarlierWriter, secondsAgo: secondsAgo)
                    return try await Self.build(context, at: name, cluster, workspace)
                }
                #expect(try await build("feature", at: "a", secondsAgo: 100) == ["feature"] + first + ["feature"])
                #expect(try await build("main", at: "b", secondsAgo: 100) == ["main"] + first + ["main"])
                #expect(try await build("next", at: "a", secondsAgo: -100) == ["next"] + first + ["main", "next"])
            }
        }

        @Test func `a single node remembers the sources after a restart, and shares download caches`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(
                    ["a"], in: workspace, more: ["--download-cache-mount", "get*"])
                func build(_ code: String, id: String) async throws -> [Substring] {
                    try await Self.build(Self.checkout(code, in: workspace, id: id), at: "a", cluster, workspace)
                }
                #expect(try await build("feature", id: "target") == ["feature", "feature"])
                try await cluster["a"].crash()
                try await cluster["a"].start()
                #expect(try await build("main", id: "target") == ["main", "main"])
                for id in ["get-all", "/root/.m2"] {
                    _ = try await build("first of " + id, id: id)
                    #expect(try await build("second of " + id, id: id).first == "first of \(id)")
                }
            }
        }
    }
}
