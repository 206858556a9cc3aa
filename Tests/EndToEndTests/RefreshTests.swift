internal import Foundation
internal import Testing

/// `--no-cache` replaces a result in the whole cluster.
extension EndToEnd {
    @Suite struct Refresh {
        /// The stage `update` gives another value in each run.
        ///
        /// `derived` has it in its root filesystem, `copied` reads it, and
        /// `stable` reads only a file that never changes.
        private static let dockerfile = """
            FROM base AS update
            RUN cat /proc/sys/kernel/random/uuid >/value && echo constant >/constant
            FROM update AS derived
            RUN cp /value /derived
            FROM base AS stable
            COPY --from=update /constant /
            RUN cat /proc/sys/kernel/random/uuid >/stable
            FROM scratch AS only-update
            COPY --from=update /value /copied
            FROM only-update
            COPY --from=derived /derived /
            COPY --from=stable /stable /
            """

        /// Builds and returns the files of the result.
        private static func build(
            _ context: String, at node: TestNode, of cluster: TestCluster, _ flags: [String] = []
        ) async throws -> [String: String] {
            let output = context + "-output"
            defer { try? FileManager.default.removeItem(atPath: output) }
            try await node.mustBuild(context, base: cluster.base, flags + ["-o", output])
            return try FileManager.default.contentsOfDirectory(atPath: output).reduce(into: [:]) {
                $0[$1] = try String(contentsOfFile: output + "/" + $1, encoding: .utf8)
            }
        }

        @Test func `every node returns the refreshed result as soon as the build has returned`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b", "c"], in: workspace)
                let context = try workspace.context(Self.dockerfile)
                var last: [String: String] = [:]
                for node in cluster.nodes { last = try await Self.build(context, at: node, of: cluster) }
                let refreshes = [["--no-cache"], ["--no-cache-filter", "update"]]
                for round in 0..<6 {
                    let fresh = try await Self.build(
                        context, at: cluster.nodes[round % 3], of: cluster, refreshes[round % 2])
                    #expect(fresh["copied"] != last["copied"])
                    #expect(fresh["derived"] == fresh["copied"])
                    #expect((fresh["stable"] == last["stable"]) == (round % 2 == 1))
                    let executions = try await cluster.executions()
                    for node in cluster.nodes { #expect(try await Self.build(context, at: node, of: cluster) == fresh) }
                    #expect(try await cluster.executions() == executions)
                    last = fresh
                }

                // The refreshing build does not contain the derived stage, whose records are on all nodes.
                let fresh = try await Self.build(
                    context, at: cluster.nodes[0], of: cluster, ["--no-cache", "--target", "only-update"])
                let whole = try await Self.build(context, at: cluster.nodes[1], of: cluster)
                #expect(
                    whole
                        == ["copied": fresh["copied"], "derived": fresh["copied"], "stable": last["stable"]]
                        .compactMapValues(\.self))
            }
        }

        @Test(arguments: ["crash", "partition"])
        func `a node that was offline returns the refreshed result within 10 s of rejoining`(fault: String) async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b", "c"], in: workspace, namespaces: true)
                let (context, network) = (try workspace.context(Self.dockerfile), try #require(cluster.network))
                let (refresher, other, absent) = (try cluster["a"], try cluster["b"], try cluster["c"])
                let old = try await Self.build(context, at: absent, of: cluster)
                if fault == "crash" {
                    try await absent.crash()
                } else {
                    try await network.cut(["a", "b"], from: ["c"])
                }
                try await refresher.waitForMember("c", "dead")
                let fresh = try await Self.build(context, at: refresher, of: cluster, ["--no-cache"])
                #expect(fresh != old)

                // The invalidation must survive restarts of the other nodes.
                for node in [other, refresher] {
                    try await node.crash()
                    try await node.start()
                }
                if fault == "crash" { try await absent.start() } else { try await network.heal() }
                for node in [refresher, other] { try await absent.waitForMember(node.name, "alive", within: 60) }
                try await eventually("the refreshed result at c", within: 10, state: { absent.log }) {
                    try await Self.build(context, at: absent, of: cluster)["copied"] == fresh["copied"]
                }
                #expect(try await Self.build(context, at: refresher, of: cluster)["copied"] == fresh["copied"])
            }
        }

        @Test func `an expired step runs again despite a remote cache, and why says so`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let (node, context) = (try cluster["a"], try workspace.context(Self.dockerfile))
                let cache = workspace.path + "/cache"
                let old = try await Self.build(
                    context, at: node, of: cluster, ["--cache-to", "type=local,mode=max,dest=" + cache])
                let flags = ["--cache-ttl", "1ms", "--cache-from", "type=local,src=" + cache]
                let fresh = try await Self.build(context, at: node, of: cluster, flags)
                #expect(fresh["copied"] != old["copied"] && fresh["derived"] == fresh["copied"])
                #expect(try await node.command(["why", "constant >"]).output.contains("expired"))
            }
        }

        @Test func `a revocation reaches a node that was down, overrides remote caches and lists images`() async throws
        {
            try await withWorkspace { workspace in
                // Both nodes restart, so they need fixed addresses to find each other again.
                let cluster = try await TestCluster.start(["a", "b"], in: workspace, namespaces: true)
                let (admin, absent, context) = (
                    try cluster["a"], try cluster["b"], try workspace.context(Self.dockerfile)
                )
                let cache = workspace.path + "/cache"
                let old = try await Self.build(
                    context, at: absent, of: cluster, ["--cache-to", "type=local,mode=max,dest=" + cache])
                try await admin.mustBuild(
                    context, base: cluster.base,
                    ["-o", "type=oci,name=example.com/app:1,dest=\(workspace.path)/app.tar"])
                try await admin.mustBuild(context, base: cluster.base, ["--save", "-t", "tainted:1"])
                #expect(try await admin.command(["cache", "revoke", "--identity", ""]).status != 0)
                let revoke = ["cache", "revoke", "--since", "1h"]
                #expect(try await admin.command(revoke + ["--dry-run"]).output.contains("example.com/app:1"))
                #expect(try await absent.command(["image", "ls"]).output.contains("tainted"))
                #expect(try await Self.build(context, at: admin, of: cluster) == old)

                try await absent.crash()
                try await admin.waitForMember("b", "dead")
                #expect(try await admin.command(revoke + ["--format", "json"]).output.contains(#""revoked":true"#))
                try await admin.crash()
                try await admin.start()
                try await absent.start()
                try await eventually("a new result at b", within: 30, state: { absent.log }) {
                    let flags = ["--cache-from", "type=local,src=" + cache]
                    return try await Self.build(context, at: absent, of: cluster, flags)["copied"] != old["copied"]
                }
                try await eventually("the saved image is gone at b", within: 30, state: { absent.log }) {
                    let listed = try await absent.command(["image", "ls"])
                    return listed.status == 0 && !listed.output.contains("tainted")
                }
            }
        }

        @Test func `a failed refresh keeps the old result`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let context = try workspace.context(
                    """
                    FROM base AS update
                    RUN --mount=type=secret,id=fail cat /proc/sys/kernel/random/uuid >/value && ! test -e /run/secrets/fail
                    FROM scratch
                    COPY --from=update /value /
                    """)
                let old = try await Self.build(context, at: cluster.nodes[0], of: cluster)
                let flags = ["--no-cache", "--secret", "id=fail,src=\(context)/Dockerfile"]
                #expect(try await cluster.nodes[1].build(context, base: cluster.base, flags).status == 1)
                for node in cluster.nodes { #expect(try await Self.build(context, at: node, of: cluster) == old) }
            }
        }

        /// The first copy stays cached while the result that it read is lost: on a node that died, or from a `mode=min`
        /// cache.
        @Test(arguments: ["lost node", "remote cache"])
        func `an image never mixes the files of two runs of a step`(cause: String) async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let (holder, maker) = (try cluster["a"], try cluster["b"])
                let once = """
                    FROM base AS stamp
                    RUN cat /proc/sys/kernel/random/uuid >/value
                    FROM scratch
                    COPY --from=stamp /value /first

                    """
                let cache = workspace.path + "/cache"
                try await maker.drain([holder])
                try await holder.drain([holder])
                let old = try await Self.build(
                    try workspace.context(once), at: cause == "lost node" ? holder : maker, of: cluster,
                    cause == "lost node" ? [] : ["--cache-to", "type=local,dest=" + cache])
                try await maker.crash()
                try await holder.waitForMember("b", "dead")
                #expect(try await holder.command(["uncordon", "a"]).status == 0)
                let flags = cause == "lost node" ? [] : ["--cache-from", "type=local,src=" + cache]
                #expect(try await Self.build(try workspace.context(once), at: holder, of: cluster, flags) == old)
                let twice = try workspace.context(once + "COPY --from=stamp /value /second")
                let files = try await Self.build(twice, at: holder, of: cluster, flags)
                #expect(files["second"] != old["first"])
                #expect(files["first"] == files["second"])
            }
        }

        @Test func `a remote cache from before a refresh does not bring the old result back`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let (node, context) = (cluster.nodes[0], try workspace.context(Self.dockerfile))
                let cache = workspace.path + "/cache"
                _ = try await Self.build(
                    context, at: node, of: cluster, ["--cache-to", "type=local,mode=max,dest=" + cache])
                let fresh = try await Self.build(
                    context, at: node, of: cluster, ["--no-cache", "--target", "only-update"])
                let whole = try await Self.build(
                    context, at: node, of: cluster, ["--cache-from", "type=local,src=" + cache])
                #expect([whole["copied"], whole["derived"]] == [fresh["copied"], fresh["copied"]])
            }
        }
    }
}
