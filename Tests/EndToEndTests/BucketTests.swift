internal import Foundation
internal import RegistryFixtures
internal import RemoteCache
internal import Testing

/// A project whose first step writes a random ID to its layer and to a cache mount; the second one reads both.
struct BucketProject {
    struct Output: Equatable {
        /// The ID in the layer, the one in the mount, and that of the last step.
        var (layer, mount, last) = ("", "", "")
    }

    let bucket: TestBucket
    let base: BaseImage

    init(_ bucket: TestBucket) async throws {
        (self.bucket, base) = (bucket, try await BaseImage.make(in: bucket.workspace))
    }

    func context(commit: Int) throws -> String {
        try bucket.workspace.context(
            """
            FROM base AS app
            RUN --mount=type=cache,target=/c mkdir /out && tee /out/layer /c/id </proc/sys/kernel/random/uuid \\
                && head -c 3000000 /dev/urandom >/deps && head -c 1000000 /dev/urandom >/c/large
            COPY commit /
            RUN --mount=type=cache,target=/c cat /c/id >/out/mount; echo >/c/$(sha256sum /commit | head -c 64); \\
                cat /proc/sys/kernel/random/uuid >/out/last
            FROM scratch
            COPY --from=app /out /
            """, ["commit": "\(commit)"])
    }

    func output(in directory: String) throws -> Output {
        let texts = try ["layer", "mount", "last"].map { try bucket.workspace.text(of: directory + "/" + $0) }
        #expect(texts[0] == texts[1], "a cached step came back without its files in the mount")
        return Output(layer: texts[0], mount: texts[1], last: texts[2])
    }

    @discardableResult
    func build(at node: TestNode, commit: Int = 0, _ more: [String] = []) async throws -> Output {
        let context = try context(commit: commit)
        try await node.mustBuild(context, base: base, ["--output", context + ".out"] + more)
        return try output(in: context + ".out")
    }

    /// Starts a build with an embedded node that has no state.
    func startRunner(_ context: String, _ more: [String] = [], environment: [String: String] = [:]) throws -> Command {
        let state = ["XDG_STATE_HOME": context + ".state", "PEERBUILD_CACHE_BUCKET_SYNC_INTERVAL": "30s"]
        return try bucket.workspace.start(
            [
                try TestNode.binary(), "build", "--progress", "plain", "--build-context", base.argument, "--output",
                context + ".out", context,
            ] + more,
            environment: bucket.environment.merging(state) { $1 }.merging(environment) { $1 })
    }

    @discardableResult
    func run(commit: Int = 0, _ more: [String] = [], environment: [String: String] = [:]) async throws -> Output {
        let context = try context(commit: commit)
        let result = try await startRunner(context, more, environment: environment).end(within: 200)
        try #require(result.status == 0, "\(result)")
        return try output(in: context + ".out")
    }
}

extension EndToEnd {
    /// The cache bucket on real S3 servers.
    @Suite(.enabled(if: TestBucket.Server.minio.executable != nil, "set PEERBUILD_TEST_MINIO")) struct Bucket {
        private func sum(_ counter: (ClusterStatus.Bucket) -> Int?, of cluster: TestCluster) async throws -> Int {
            var sum = 0
            for node in cluster.nodes { sum += try #require(await node.status().counters.bucket.flatMap(counter)) }
            return sum
        }

        @Test func `new nodes execute nothing and have the mounts and saved images after all nodes were killed`()
            async throws
        {
            try await TestBucket.with { bucket in
                let (project, old) = (try await BucketProject(bucket), try await bucket.cluster(["a", "b", "c"]))
                let first = try await project.build(at: old["a"])
                try await old["b"].mustBuild(
                    project.context(commit: 0), base: project.base, ["--target", "app", "--save", "-t", "app:1"])
                // The layer, its blob and the mount, without a drain.
                try await eventually("the uploads") {
                    try await sum(\.bytesUploaded, of: old) > 8_000_000 ? await sum(\.backlog, of: old) == 0 : false
                }
                let readOnly = ["PEERBUILD_CACHE_BUCKET_READ_ONLY": "true"]
                try await eventually("the last record") { try await project.run(environment: readOnly) == first }
                #expect(try await sum(\.bytesUploaded, of: old) < 10_500_000, "something was uploaded twice")
                await bucket.lose(old)

                let new = try await bucket.cluster(["a", "b", "c"])
                #expect(try await project.build(at: new["c"]) == first)
                #expect(try await new.executions() == 0)
                #expect(try await sum(\.bytesDownloaded, of: new) < 500_000, "a layer that nothing reads")
                for (commit, node) in new.nodes.enumerated() {
                    let context = try project.context(commit: commit + 1)
                    try await node.mustBuild(
                        context, base: project.base, ["--target", "app", "--output", context + ".out"])
                    #expect(try project.output(in: context + ".out/out").layer == first.layer)
                }
                #expect(try await sum(\.bytesDownloaded, of: new) < 7_000_000, "a layer was downloaded twice")
                let context = try bucket.workspace.context(
                    "FROM scratch\nCOPY --from=peerbuild.internal/app:1 /out /\n")
                try await new["b"].mustBuild(context, base: project.base, ["--output", context + ".out"])
                #expect(try project.output(in: context + ".out") == first)
                #expect(
                    try await new["a"].command(["doctor", "--format", "json"]).output.contains("written and deleted"))
            }
        }

        @Test(.enabled(if: TestBucket.Server.garage.executable != nil, "set PEERBUILD_TEST_GARAGE"))
        func `a runner has the results and mounts of an earlier one on Garage`() async throws {
            try await TestBucket.with(.garage) { bucket in
                let project = try await BucketProject(bucket)
                let first = try await project.run()
                #expect(try await project.run() == first)
                #expect(try await project.run(commit: 1).layer == first.layer)
            }
        }

        @Test func `runners that write at once each execute only what their commit changed`() async throws {
            try await TestBucket.with { bucket in
                let project = try await BucketProject(bucket)
                var outputs = [try await project.run()]
                for wave in 0..<(isFullSize ? 4 : 2) {
                    let contexts = try (1...5).map { try project.context(commit: 5 * wave + $0) }
                    for (context, runner) in try contexts.map({ ($0, try project.startRunner($0)) }) {
                        let result = try await runner.end(within: 200)
                        try #require(result.status == 0, "\(result)")
                        outputs.append(try project.output(in: context + ".out"))
                    }
                }
                #expect(Set(outputs.map(\.layer)).count == 1)
                #expect(try await project.run(commit: 3) == outputs[3])
                // A later runner has the writes of one runner of each wave, and none has uploaded the whole mount again.
                let context = try bucket.workspace.context(
                    "FROM base\nRUN --mount=type=cache,target=/c ls /c >/list\nFROM scratch\nCOPY --from=0 /list /\n")
                _ = try await project.startRunner(context).end()
                let files = try bucket.workspace.text(of: context + ".out/list").split(separator: "\n")
                #expect(files.count >= 3 + outputs.count / 5, "\(files)")
                #expect(try await bucket.objects().reduce(0) { $0 + $1.bytes } < 6_000_000)
            }
        }

        @Test func `writers whose mounts have diverged invalidate no results`() async throws {
            try await TestBucket.with { bucket in
                let (project, own) = (try await BucketProject(bucket), try await bucket.cluster())
                let conflicting = try bucket.workspace.context(
                    "FROM base\nRUN --mount=type=cache,target=/c echo other >/c/id\n")
                // It reads the index only now, so it does not see the other cluster's mount.
                let other = try await bucket.cluster(more: [
                    "--cache-bucket-sync-interval", "1h", "--cache-bucket-max-staleness", "2h",
                ])
                let first = try await project.build(at: own["a"])
                try await other["a"].mustBuild(conflicting, base: project.base)
                for cluster in [own, other] { try await bucket.flush(cluster) }
                // An empty node takes the snapshot of its cached step, although that is not the newest.
                #expect(try await project.run(commit: 1).layer == first.layer)
                #expect(try await project.build(at: other["a"], commit: 2).layer == first.layer)
                try await bucket.flush(other)
                try await bucket.refresh(own)
                #expect(try await project.build(at: own["a"], commit: 3).layer == first.layer)
            }
        }

        @Test(.enabled(if: DockerRegistry.canAuthenticate))
        func `a push downloads only the layers that its registry lacks`() async throws {
            let registry = try await DockerRegistry.start()
            defer { registry.stop() }
            try await TestBucket.with { bucket in
                let project = try await BucketProject(bucket)
                var digests: Set<String> = []
                let key = try await bucket.workspace.check([
                    try TestNode.binary(), "keygen", "--read-only-from", bucket.keyFile,
                ])
                let reader = [
                    "PEERBUILD_CACHE_BUCKET_KEY_FILE": try bucket.workspace.write(key, to: "reader", mode: 0o600)
                ]
                for (repository, downloads) in [("one", false), ("one", false), ("two", true)] {
                    let isWriter = digests.isEmpty
                    let (cluster, context) = (
                        try await bucket.cluster(environment: isWriter ? [:] : reader), try project.context(commit: 0)
                    )
                    let flags = [
                        "--target", "app", "--provenance", "false", "--push", "-t", "\(registry.host)/\(repository)",
                        "--iidfile", context + ".id",
                    ]
                    try await cluster["a"].mustBuild(context, base: project.base, flags)
                    digests.insert(try bucket.workspace.text(of: context + ".id"))
                    #expect(try await (sum(\.bytesDownloaded, of: cluster) > 3_000_000) == downloads)
                    if isWriter { try await bucket.flush(cluster) }
                    await bucket.lose(cluster)
                }
                #expect(digests.count == 1)
            }
        }

        @Test(arguments: ["no-cache", "cache-ttl", "revoke", "lost removals"])
        func `what was removed does not come back after the loss of all nodes`(_ removal: String) async throws {
            try await TestBucket.with { bucket in
                let project = try await BucketProject(bucket)
                let (first, old) = (try await project.run(), try await bucket.cluster())
                if removal.contains("cache") {
                    try await eventually("the result is replaced") {
                        try await project.build(
                            at: old["a"], removal == "no-cache" ? ["--no-cache"] : ["--cache-ttl", "1s"]) != first
                    }
                } else {
                    #expect(try await old["a"].command(["cache", "revoke", "--since", "1h"]).status == 0)
                }
                #expect(try await old["a"].command(["cert", "revoke", "intruder"]).status == 0)
                await bucket.lose(old)
                let isLost = removal == "lost removals"
                for object in try await bucket.objects() where isLost && object.name.hasSuffix(".removals") {
                    try await bucket.write(nil, to: object.name)
                }
                let new = try await bucket.cluster()
                let second = try await project.build(at: new["a"])
                #expect(second.layer != first.layer)
                #expect(try await new["a"].status().conditions(of: "a").contains("bucket-removals-lost") == isLost)
                #expect(try await new["a"].command(["cert", "revoke", "--list"]).output.contains("intruder") != isLost)
                try await bucket.flush(new)
                #expect(try await project.run() == second)
            }
        }

        @Test func `a tag follows the saves of other writers, and a revocation applies to them`() async throws {
            try await TestBucket.with { bucket in
                let project = try await BucketProject(bucket)
                let node = try await bucket.cluster(more: [
                    "--cache-bucket-sync-interval", "1h", "--cache-bucket-max-staleness", "2h",
                ])["a"]
                func reader() throws -> String {
                    try bucket.workspace.context("FROM scratch\nCOPY --from=peerbuild.internal/app:1 / /\n")
                }
                for commit in 0..<2 {
                    let (saved, context) = (
                        try await project.run(commit: commit, ["--save", "-t", "app:1"]), try reader()
                    )
                    try await node.mustBuild(context, base: project.base, ["--output", context + ".out"])
                    #expect(try project.output(in: context + ".out") == saved)
                }
                try await project.run(commit: 2, ["--save", "-t", "app:1"])
                #expect(try await node.command(["cache", "revoke", "--since", "1h"]).output.contains("app:1"))
                try await node.crash()
                #expect(try await project.startRunner(reader()).end().status == 1)
            }
        }

        @Test func `a read-only key reads neither secrets nor other scopes and writes nothing`() async throws {
            try await TestBucket.with { bucket in
                let (project, workspace) = (try await BucketProject(bucket), bucket.workspace)
                let secret = ["--secret", "id=s,src=" + (try workspace.write("marker", to: "secret"))]
                func build(in scope: String, key: String) async throws -> [String] {
                    let context = try workspace.context(
                        """
                        FROM base
                        RUN cat /proc/sys/kernel/random/uuid >/public
                        RUN --mount=type=secret,id=s cat /proc/sys/kernel/random/uuid >/private
                        FROM scratch
                        COPY --from=0 /public /private /
                        """)
                    let result = try await project.startRunner(
                        context, ["--scope", scope] + secret, environment: ["PEERBUILD_CACHE_BUCKET_KEY_FILE": key]
                    ).end()
                    try #require(result.status == 0, "\(result)")
                    return try ["public", "private"].map { try workspace.text(of: context + ".out/" + $0) }
                }
                let (shop, bank) = (
                    try await build(in: "shop", key: bucket.keyFile), try await build(in: "bank", key: bucket.keyFile)
                )
                #expect(try await build(in: "shop", key: bucket.keyFile) == shop)
                let text = try await workspace.check([
                    try TestNode.binary(), "keygen", "--read-only-from", bucket.keyFile, "--scope", "shop",
                ])
                let (key, before) = (try workspace.write(text, to: "reader", mode: 0o600), try await bucket.objects())
                // The runner is its own administrator, and can claim any scope.
                let read = try await build(in: "shop", key: key)
                #expect(read[0] == shop[0] && read[1] != shop[1])
                #expect(try await build(in: "bank", key: key)[0] != bank[0])
                #expect(try await bucket.objects() == before)
            }
        }

        @Test func `neither a scope nor its read-only key gets the cache mounts of the root scope`() async throws {
            try await TestBucket.with { bucket in
                let project: BucketProject = try await BucketProject(bucket)
                func run(_ command: String, _ flags: [String], _ environment: [String: String] = [:]) async throws {
                    let context: String = try bucket.workspace.context(
                        "FROM base\nRUN --mount=type=cache,target=/c \(command)\n")
                    let result: Command.Result = try await project.startRunner(context, flags, environment: environment)
                        .end(within: 200)
                    #expect(result.status == 0, "\(result)")
                }
                try await run("touch /c/root", [])
                try await run("test ! -e /c/root", ["--scope", "blog"])
                let key: String = try await bucket.workspace.check([
                    try TestNode.binary(), "keygen", "--read-only-from", bucket.keyFile, "--scope", "shop",
                ])
                // A runner chooses its own settings.
                var environment: [String: String] = ["PEERBUILD_SHARE_ROOT_CACHE_MOUNTS": "true"]
                try await run("test -e /c/root", ["--scope", "docs"], environment)
                environment["PEERBUILD_CACHE_BUCKET_KEY_FILE"] = try bucket.workspace.write(key, to: "r", mode: 0o600)
                try await run("test ! -e /c/root", ["--scope", "shop"], environment)
            }
        }

        @Test func `the least recently used results are deleted at the size limit and by prune`() async throws {
            try await TestBucket.with { bucket in
                let (project, cluster) = (
                    try await BucketProject(bucket), try await bucket.cluster(more: ["--cache-bucket-max-size", "8MB"])
                )
                func stored() async throws -> Int64 { try await bucket.objects().reduce(0) { $0 + $1.bytes } }
                try await project.run(["--scope", "old"])
                let recent = try await project.run(["--scope", "new"])
                try await eventually("a collection") {
                    try await sum(\.collections, of: cluster) > 0 ? await stored() < 8 << 20 : false
                }
                #expect(try await project.run(commit: 1, ["--scope", "new"]).layer == recent.layer)
                #expect(try await cluster["a"].command(["prune", "--all"]).status == 0)
                #expect(try await cluster["a"].command(["du"]).output.contains("bucket:new"))
                #expect(try await cluster["a"].command(["prune", "--node", "bucket"]).status == 0)
                #expect(try await stored() < 10_000)
            }
        }
    }
}
