internal import Foundation
internal import RegistryFixtures
internal import RemoteCache
internal import Testing

extension EndToEnd {
    /// `peerbuild explain`, `diff`, `waste` and `why` for two commits of one project.
    @Suite struct ImageAnswers {
        private static let dockerfile = """
            FROM base
            WORKDIR /app
            RUN head -c 70000 /dev/urandom >download && cp download copy && cp download third
            COPY --link Dockerfile /
            COPY . src
            ARG SIZE
            RUN rm download && mkdir -p /root/.npm && head -c 90000 /dev/zero >/root/.npm/a && head -c $SIZE /dev/zero >large
            ENV SIZE=$SIZE
            """

        @Test func `a node that has built nothing explains sizes, differences, waste and repeats`() async throws {
            let registry = try await DockerRegistry.start()
            defer { registry.stop() }
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let (a, name) = (try cluster["a"], registry.host + "/app")
                let context = try workspace.context(Self.dockerfile)
                for (version, size) in [(1, 1_000), (2, 3_000_000)] {
                    for file in ["main.c", ".git/HEAD", ".git/index"] {
                        try workspace.write("\(version)", to: "\(context.dropFirst(workspace.path.count))/\(file)")
                    }
                    try await a.mustBuild(
                        context, base: cluster.base,
                        ["--build-arg", "SIZE=\(size)", "--push", "-t", "\(name):\(version)"])
                }
                let b = try TestNode(
                    "b", in: workspace, join: [try await a.peerAddress()], keyFile: workspace.path + "/key")
                try await b.start()
                try await b.waitForMember("a", "alive", within: 60)
                func output(_ arguments: String..., more: [String] = []) async throws -> String {
                    let result = try await workspace.run(
                        [try TestNode.binary()] + arguments + more + ["--addr", b.address],
                        environment: ["COLUMNS": "250"])
                    #expect(result.status == 0, "\(result)")
                    return result.output
                }

                let listed = try await output("history", "ls", "--filter", "image==\(name):2").split(separator: "\n")
                try #require(listed.count == 2)
                #expect(
                    try await output("history", "ls", "--filter", "image==" + name).split(separator: "\n").count == 3)
                let explained = try await output("explain", String(listed[1].prefix(9)))
                #expect(
                    explained.hasPrefix("total ") && explained.contains(/3\.1MB +\+3\.0MB +2 .*RUN rm/), "\(explained)")
                #expect(explained.contains(/cached.* 210\.0kB +3 .*RUN head/), "\(explained)")

                for source in [[], ["--pull"]] {
                    let diff = try await output("diff", name + ":1", name + ":2", more: source)
                    #expect(
                        diff.contains("0 added, 0 removed, 4 changed") && diff.contains("SIZE=3000000\"]"), "\(diff)")
                    #expect(diff.contains(/STEP\n\+3\.0MB +1 +changed +\/app\/large .*RUN/), "\(diff)")
                    let waste = try await output("waste", name + ":2", more: source)
                    #expect(
                        waste.contains(
                            /70\.0kB in 1 file: \/app\/download\n  written by .*urandom.*\n  deleted by .*rm download/),
                        "\(waste)")
                    #expect(
                        waste.contains(/\/app\/copy, .*\n  \/app\/third,/)
                            && waste.contains(/\n  \/Dockerfile, written by .*COPY/), "\(waste)")
                }
                #expect(try await b.status().counters.layerBytesPulled == 0)

                let why = try await output("why")
                #expect(
                    why.ranges(of: ".git").count == 1 && why.ranges(of: "main.c").count == 1
                        && why.contains("2 steps ran"), "\(why)")
                let repeats = try await output("why", "--repeats")
                #expect(repeats.contains("2 % of the bytes and 50 % of the files"), "\(repeats)")
                #expect(
                    repeats.contains("hint: RUN --mount=type=cache,target=/root/.npm\n")
                        && repeats.contains("image will no longer"))

                try await a.mustBuild(
                    context, base: cluster.base, ["--build-arg", "SIZE=1", "--build-arg", "SOURCE_DATE_EPOCH=5"])
                #expect(try await output("why", "urandom").contains("SOURCE_DATE_EPOCH"))
                let stages = "FROM scratch AS first\nCOPY d /d\nFROM scratch\nCOPY --from=first /d /d"
                try await a.mustBuild(
                    try workspace.context(stages, ["d/a": "same", "d/b": "same"]), base: cluster.base,
                    ["--push", "-t", name + ":3"])
                #expect(try await output("waste", name + ":3").contains(/d\/a, written by .*--from=first/))
                #expect(repeats.contains("usual cause: at [4/6] COPY . src, "), "\(repeats)")

                // A new step downloads what the next one deletes, and another step is gone.
                let changed = Self.dockerfile.replacing(
                    "COPY --link Dockerfile /", with: "RUN head -c 800000 /dev/zero >big"
                )
                .replacing("rm download", with: "rm big download")
                try workspace.write(changed, to: "\(context.dropFirst(workspace.path.count))/Dockerfile")
                try await a.mustBuild(
                    context, base: cluster.base, ["--build-arg", "SIZE=1", "--push", "-t", name + ":4"])
                let grown = try await output("explain") + output("diff", name + ":2", name + ":4")
                #expect(
                    grown.contains(/800\.0kB +\+800\.0kB/) && grown.contains("only the previous build had"), "\(grown)")
                #expect(grown.contains("also have 800.0kB more in files that later steps delete"), "\(grown)")
                #expect(try await b.command(["waste", "nothing"]).errors.contains("peerbuild history ls"))

                // An image of another builder is compared with a build that was never pushed.
                let (archive, unpushed) = (workspace.path + "/1.tar", registry.host + "/unpushed:1")
                let files = "FROM base\nARG SIZE\nRUN seq 99999 >same && ln same link && ln -s same s && seq $SIZE >n"
                let pair = try workspace.context(files)
                try await a.mustBuild(
                    pair, base: cluster.base, ["--build-arg=SIZE=9", "-o", "type=oci,dest=" + archive])
                try await a.mustBuild(
                    pair, base: cluster.base, ["--build-arg=SIZE=10", "-o", "type=image,name=" + unpushed])
                let mixed = try await output("diff", archive, unpushed)
                #expect(
                    mixed.contains("0 added, 0 removed, 1 changed") && mixed.contains(/\+3B +1 +changed +\/n\b/),
                    "\(mixed)")
                for (arguments, error) in [
                    (["./none.tar", unpushed], "no file or directory ./none.tar"),
                    ([archive, archive, "--platform", "linux/s390x"], "no image for linux/s390x"),
                ] {
                    #expect(try await b.command(["diff"] + arguments).errors.contains(error))
                }
                #expect(try await output("diff", unpushed, archive).contains(/-3B +1 +changed +\/n\b/))
            }
        }

        @Test(.enabled(if: DockerRegistry.canAuthenticate))
        func `the files of a private base image are named only to a client with its login`() async throws {
            let registry = try await DockerRegistry.start(user: "ci", password: "marker")
            defer { registry.stop() }
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let a = try cluster["a"]
                try workspace.write(
                    #"{"auths":{"\#(registry.host)":{"username":"ci","password":"marker"}}}"#, to: "login/config.json")
                func run(_ arguments: String..., login: Bool = true) async throws -> Command.Result {
                    try await workspace.run(
                        [try TestNode.binary()] + arguments + ["--addr", a.address],
                        environment: ["DOCKER_CONFIG": workspace.path + (login ? "/login" : "/none")])
                }
                let (base, app) = (registry.host + "/private:1", registry.host + "/app:1")
                let text = String(repeating: "x", count: 5_000)
                // The base comes from its registry, with files that no step of the second build has written.
                let own = try workspace.context(
                    "FROM scratch\nCOPY unannounced* /", ["unannounced1": text, "unannounced2": text])
                #expect(try await run("build", own, "--push", "-t", base).status == 0)
                let copy =
                    "FROM \(base) AS private\nFROM private\nCOPY --from=private /unannounced1 /one\nCOPY two three /"
                let context = try workspace.context(copy, ["two": text + "y", "three": text + "y"])
                #expect(try await run("build", context, "--push", "-t", app).status == 0)

                let shown = try await run("waste", app, login: false)
                #expect(shown.output.contains("/three") && shown.output.contains("they are private"), "\(shown)")
                #expect(!shown.output.contains("unannounced2"), "\(shown)")
                #expect(try await run("waste", app, "--pull").output.contains("unannounced2"))

                // An archive that is compared with the build does not reveal the base either.
                let archive = workspace.path + "/other.tar"
                let other = try workspace.context("FROM scratch\nCOPY two /", ["two": text])
                #expect(try await run("build", other, "-o", "type=oci,dest=" + archive).status == 0)
                let refused = try await run("diff", archive, app, login: false)
                #expect(refused.status != 0 && !refused.output.contains("unannounced"), "\(refused)")
                #expect(try await run("diff", archive, app).output.contains("4 added, 0 removed, 1 changed"))
            }
        }

        @Test func `a tag and a digest name their build after its record has expired, until it is deleted`()
            async throws
        {
            let registry = try await DockerRegistry.start()
            defer { registry.stop() }
            try await withWorkspace { workspace in
                let limits = ["PEERBUILD_HISTORY_MAX_AGE": "1s", "PEERBUILD_HISTORY_MAX_ENTRIES": "1"]
                let cluster = try await TestCluster.start(["a"], in: workspace, environment: limits)
                let (a, name) = (try cluster["a"], registry.host + "/app")
                func build(_ version: String) async throws {
                    let context = try workspace.context("FROM scratch\nCOPY file /", ["file": version])
                    try await a.mustBuild(context, base: cluster.base, ["--push", "-t", "\(name):\(version)"])
                }
                func listed(_ filter: String...) async throws -> [Substring] {
                    try await a.command(["history", "ls"] + filter.flatMap { ["--filter", $0] }).output
                        .split(separator: "\n").dropFirst().map { $0.prefix { $0 != " " } }
                }
                try await build("1")
                let first = try #require(try await listed().first)
                try await eventually("the first record has expired") {
                    try await build("22")
                    return try await !listed().contains(first)
                }
                try await a.stop()
                try await a.start()
                #expect(try await listed("image==\(name):1") == [first])
                let inspected = try await a.command(["history", "inspect", String(first)]).output
                let digest = try #require(inspected.firstMatch(of: /sha256:\w{12}/)).output
                #expect(try await listed("digest==\(digest)") == [first])
                #expect(try await a.command(["diff", name + ":1", name + ":22"]).output.contains("1 changed"))

                guard let buildx = ProcessInfo.processInfo.environment["PEERBUILD_TEST_BUILDX"] else { return }
                for command in [
                    ["create", "--name", "a", "--driver", "remote", a.address],
                    ["history", "rm", "--builder", "a", String(first)],
                ] {
                    let result = try await workspace.run(
                        [buildx] + command, environment: ["DOCKER_CONFIG": workspace.path + "/docker"])
                    #expect(result.status == 0, "\(result)")
                }
                #expect(try await listed("image==\(name):1").isEmpty)
            }
        }

        @Test(.enabled(if: TestBucket.Server.minio.executable != nil))
        func `the bucket gives the summaries back to a pool that has lost its disks`() async throws {
            try await TestBucket.with { bucket in
                let workspace = bucket.workspace
                // The bucket keeps no record under these limits.
                let environment = bucket.environment.merging(["PEERBUILD_HISTORY_MAX_AGE": "0s"]) { $1 }
                let context = try workspace.context("FROM scratch\nCOPY Dockerfile /")
                func objects() async throws -> [S3Client.Object] {
                    try await bucket.objects().filter { $0.name.hasPrefix("summaries/") }
                }
                func runJob(_ name: String) async throws {
                    let node = try TestNode(name, in: workspace, keyFile: nil, environment: environment)
                    try await node.start()
                    let built = try await node.command(["build", context, "-t", "marker:" + name, "-o", "type=image"])
                    #expect(built.status == 0, "\(built)")
                    try await node.stop()
                }
                try await runJob("a")
                let today = try #require(try await objects().first).name.prefix { $0 != "." }
                let (unreadable, expired) = ("\(today).0", "\(today.dropLast(5))1.0")
                for name in [unreadable, expired] { try await bucket.write([1, 2, 3], to: name) }
                try await runJob("b")
                // A job merges its day, and removes expired days, but nothing that it has failed to read only once.
                let names = try await objects().map(\.name)
                #expect(names.contains(unreadable) && !names.contains(expired), "\(names)")
                #expect(names.count { $0.hasPrefix(today) } == 2, "\(names)")

                let node = try TestNode("c", in: workspace, keyFile: nil, environment: environment)
                try await node.start()
                try await eventually("the node has both builds, and has removed the damaged object") {
                    let listed = try await node.command([
                        "history", "ls", "--filter", "image==marker", "--format", "json",
                    ])
                    let isDamaged = try await objects().contains { $0.name == unreadable }
                    return listed.output.split(separator: "\n").count == 2 && !isDamaged
                }
                let days = try await objects()
                for day in days { #expect(try await !bucket.read(day).contains(Array("marker".utf8))) }
            }
        }

        @Test func `a step that hangs on another node shows its programs without arguments, and who has cancelled it`()
            async throws
        {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b"], in: workspace)
                let a = try cluster["a"]
                let b = try cluster["b"]
                let build = try b.startBuild(
                    try workspace.context("FROM base\nRUN echo begun-$((1+1)); sleep $((300+301)); true"),
                    base: cluster.base,
                    ["--constraint", "org.mobyproject.buildkit.worker.hostname=a"])
                var (reference, explained) = ("", "")
                try await eventually("the step is shown", state: { explained + build.errors }) {
                    let listed = try await a.command(["history", "ls"]).output.split(separator: "\n").dropFirst()
                    reference = String(listed.first?.prefix { $0 != " " } ?? "none")
                    explained = try await a.command(["explain", reference]).output
                    return explained.contains(/state: (sh, )?sleep; 0\.0 CPUs, .* ago: begun-2/)
                }
                #expect(!explained.contains("sleep 601"))
                #expect(try await a.command(["history", "ls", "--filter", "status==done"]).status == 64)
                #expect(try await a.command(["cancel", String(reference.prefix(8))]).status == 0)
                #expect(try await build.end().errors.contains("`peerbuild cancel` by uid:0"))
            }
        }
    }
}
