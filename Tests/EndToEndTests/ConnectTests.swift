internal import Client
internal import ControlAPI
internal import Foundation
internal import GRPCCore
internal import GRPCTransport
internal import Glibc
internal import Interfaces
internal import RegistryFixtures
internal import Synchronization
internal import Testing

/// Stock buildx behind `peerbuild connect`.
extension EndToEnd {
    @Suite(.enabled(if: ProxySandbox.buildx != nil, "PEERBUILD_TEST_BUILDX names no docker-buildx")) struct Connect {
        private static let (run, gate) = (ProxySandbox.gated, ProxySandbox.gate)
        private static let id = "cat /proc/sys/kernel/random/uuid"

        @Test(arguments: ["killed", "frozen", "drained"])
        func `a bake with linked targets survives its coordinator, and runs no step twice`(fault: String) async throws {
            try await ProxySandbox.with(more: ["--drain-timeout", "2s"]) { sandbox in
                let (a, b) = (try sandbox.cluster["a"], try sandbox.cluster["b"])
                try await a.drain([a])
                try await sandbox.connect()
                let context = try sandbox.workspace.context(
                    """
                    FROM \(sandbox.base) AS first
                    RUN \(Self.id) | tee /first
                    FROM linked AS second
                    \(Self.run) echo >>/gate/runs; \(Self.gate); cp /gate/runs /
                    COPY word /
                    RUN --mount=type=secret,id=s cat /word /run/secrets/s >/second
                    FROM scratch AS last
                    COPY --from=second /first /runs /second /
                    """,
                    [
                        "word": "word ", "secret": "marker",
                        "docker-bake.hcl": """
                        target "first" { target = "first" }
                        target "default" {
                          contexts = { linked = "target:first" }
                          secret = ["id=s,src=secret"]
                          output = ["out"]
                        }
                        """,
                    ])
                let build = try await sandbox.begin("docker buildx bake --no-cache --metadata-file meta", in: context)
                // The record of a short build is replicated in the background.
                try await eventually("b has the records of the base image and the first target") {
                    try FileManager.default.contentsOfDirectory(atPath: b.root + "/history/builds")
                        .count { !$0.contains(".") } >= 2
                }
                switch fault {
                case "killed": try await a.crash()
                case "frozen": a.send(SIGSTOP)
                default: _ = try await b.command(["drain", "a"])
                }
                try await eventually("the build moves", within: 18, state: { build.errors }) {
                    build.errors.contains("failover]")
                }
                let result = try await sandbox.release(build)
                try #require(result.status == 0, "\(result.errors)")
                let files = try ["first", "runs", "second"].map {
                    try sandbox.workspace.text(of: context + "/out/" + $0)
                }
                let printed = Set(result.errors.matches(of: /\s([0-9a-f-]{36})\n/).map { $0.1 + "\n" })
                #expect(printed == [files[0][...]] && files[1] == "\n" && files[2] == "word marker", "\(result.errors)")
                let lines = Set(result.errors.split(separator: "\n").filter { $0.contains("failover]") })
                #expect(lines.count == 1 && !result.errors.contains(/CANCELED|ERROR/), "\(result.errors)")
                let history = try await b.command(["history", "ls"]).output.split(separator: "\n").dropFirst()
                // Two targets, and the base image.
                #expect(history.count == 3, "\(history)")
            }
        }

        private final class Counter: Sendable { let value = Atomic(0) }

        /// Serves a node's API until the `limit`th event, which is the start or end of a call or some session messages.
        ///
        /// With `withholding`, calls of that method never end, and the cut comes at the end of the first session.
        ///
        /// - Returns: whether it got that far, and ended all connections after `beforeCut`.
        private static func relay(
            to node: TestNode, at path: String, until limit: Int = 1_000, withholding method: String? = nil,
            beforeCut: @escaping @Sendable () async throws -> Void = {}
        ) throws -> Task<Bool, any Error> {
            let server = try HTTP2ServerTransport(
                listening: ListeningSocket.open(.unix(path: path)).descriptor, tls: nil)
            let address = try APIAddress(node.address)
            return Task {
                let events = Counter()
                let isReached = AsyncStream<Void>.makeStream()
                let count = { @Sendable (weight: Int) -> Bool in
                    guard events.value.add(weight, ordering: .relaxed).newValue >= 8 * limit else { return false }
                    isReached.continuation.yield()
                    return true
                }
                return try await NodeConnection.with(anyOf: [address]) { connection in
                    try await withThrowingTaskGroup(of: Void.self) { group in
                        defer { group.cancelAll() }
                        group.addTask {
                            try await server.serve { call in
                                let isPoll = ["Check", "HandOver"].contains(call.method.method)
                                defer { if method != nil, call.method.method == "Session" { _ = count(8 * limit) } }
                                func holdIfCut(always: Bool = false) async throws {
                                    guard always || !isPoll && count(8) else { return }
                                    await call.caller.waitUntilClosed()
                                    throw CancellationError()
                                }
                                try await holdIfCut()
                                let trailers = try await call.relay(to: connection.transport) { _ in
                                    _ = isPoll || count(1)
                                }
                                try await holdIfCut(always: call.method.method == method)
                                return trailers
                            }
                        }
                        guard await isReached.stream.first(where: { true }) != nil else { return false }
                        try await beforeCut()
                        return true
                    }
                }
            }
        }

        /// The odd and the even cuts are separate cases, because all together come close to the time limit on a busy machine.
        @Test(arguments: [1, 2])
        func `a cut at any call gives the image of one attempt, although the tag and the branch move`(
            first: Int
        )
            async throws
        {
            let repository = try await ServedRepository.start()
            defer { Task { try? await repository.stop() } }
            try await ProxySandbox.with { sandbox in
                let (workspace, path, host) = (sandbox.workspace, sandbox.workspace.path, sandbox.registry.host)
                for version in ["old", "new"] {
                    try await sandbox.push(
                        "FROM base\nENV BASE=\(version)\nRUN echo \(version) >/b", as: "\(host)/base:\(version)")
                    let dockerfile = """
                        FROM \(host)/base:moving AS build
                        COPY file /
                        ARG CUT
                        RUN echo $BASE $(cat /b) \(version) $(cat /file) >/out
                        FROM scratch
                        COPY --from=build /out /
                        """
                    try repository.git("tag", version, repository.commit(["Dockerfile": dockerfile, "file": version]))
                }
                @Sendable func move(to version: String) async throws {
                    try repository.git("update-ref", "refs/heads/moving", version)
                    try repository.publish()
                    let images = [version, "moving"].map { "docker://\(host)/base:\($0)" }
                    let copy =
                        ["skopeo", "copy", "--all", "--src-tls-verify=false", "--dest-tls-verify=false"] + images
                    try #require(try await Command(copy, files: path + "/skopeo").end().status == 0)
                }
                var seen: [String] = []
                for cut in stride(from: first, to: .max, by: 2) {
                    try await move(to: "old")
                    let socket = workspace.path + "/cut\(cut).sock"
                    let other = try sandbox.cluster["b"].address
                    try await sandbox.connect(["unix://" + socket, other])
                    let relay = try Self.relay(to: sandbox.cluster["a"], at: socket, until: cut) {
                        try await move(to: "new")
                    }
                    let script =
                        "docker buildx build --build-arg CUT=\(cut) --metadata-file meta -o out '\(repository.url)#moving'"
                    let result = try await sandbox.start(script, in: workspace.path).end(within: 90)
                    relay.cancel()
                    try #require(result.status == 0, "cut \(cut): \(result.errors)")
                    let words = try workspace.text(of: workspace.path + "/out/out").split { $0.isWhitespace }
                    // The tag and the branch may move between their lookups in one attempt too.
                    #expect(words.count == 4 && words[0] == words[1] && words[2] == words[3], "cut \(cut): \(words)")
                    seen.append("\(words[0]) \(words[2])\(result.errors.contains("failover]") ? " moved" : "")")
                    if (try? await relay.value) != true { break }
                }
                #expect(seen.first == "new new" && seen.contains("old old moved"), "\(seen)")
                print("cuts:", Dictionary(seen.map { ($0, 1) }, uniquingKeysWith: +))
            }
        }

        /// buildx probes the node with an empty build, and closes that build's session when `Solve` has answered.
        @Test func `a build succeeds if its node is lost between the responses to Solve and Return`() async throws {
            try await ProxySandbox.with { sandbox in
                let socket = sandbox.workspace.path + "/cut.sock"
                let context = try sandbox.workspace.context("FROM scratch\nCOPY word /\n", ["word": "word"])
                try await sandbox.connect(["unix://" + socket, sandbox.cluster["b"].address])
                let relay = try Self.relay(to: sandbox.cluster["a"], at: socket, withholding: "Return")
                let result = try await sandbox.start("docker buildx build -o out .", in: context).end(within: 90)
                relay.cancel()
                try #require(result.status == 0, "\(result.errors)")
                #expect(try await relay.value)
                #expect(try sandbox.workspace.text(of: context + "/out/word") == "word")
            }
        }

        @Test(arguments: ["an edited Dockerfile", "standard input", "no node"])
        func `a build that cannot be repeated fails with the cause`(cause: String) async throws {
            try await ProxySandbox.with { sandbox in
                try await sandbox.connect(cause == "no node" ? [sandbox.cluster["a"].address] : nil)
                let context = try sandbox.workspace.context("FROM \(sandbox.base)\n\(Self.run) \(Self.gate)\n")
                let script = cause == "standard input" ? "tar c . | docker buildx build -" : "docker buildx build ."
                let build = try await sandbox.begin(script, in: context)
                try Data("FROM \(sandbox.base)\n".utf8).write(to: URL(filePath: context + "/Dockerfile"))
                try await sandbox.cluster["a"].crash()
                let result = try await build.end(within: 30)
                let expected =
                    switch cause {
                    case "no node": "no node accepts the build"
                    case "standard input": "its context came from standard input"
                    default: "the Dockerfile, or another file that its frontend reads, has changed"
                    }
                #expect(result.status != 0 && result.errors.contains(expected), "\(result.errors)")
            }
        }

        @Test func `a debug shell says that its node is lost`() async throws {
            try await ProxySandbox.with { sandbox in
                try await sandbox.connect()
                let context = try sandbox.workspace.context("FROM \(sandbox.base)\nRUN exit 3\n")
                let debug = "BUILDX_EXPERIMENTAL=1 docker buildx debug --invoke /bin/sh --on error build ."
                let build = try sandbox.start("mkfifo in; exec script -qfc '\(debug)' terminal 0<>in", in: context)
                defer { build.send(SIGKILL) }
                func terminal() -> String { (try? sandbox.workspace.text(of: context + "/terminal")) ?? "" }
                try await eventually("the shell prompts", within: 60, state: terminal) { terminal().contains("/ # ") }
                try await sandbox.cluster["a"].crash()
                try await eventually("the cause is shown", state: terminal) { terminal().contains("cannot move to") }
            }
        }

        @Test func `a begun archive is not written twice`() async throws {
            try await ProxySandbox.with { sandbox in
                try await sandbox.connect()
                let context = try sandbox.workspace.context(
                    "FROM \(sandbox.base)\nRUN head -c 50000000 /dev/zero >/f\n")
                let reader = "{ head -c 1 >/dev/null; echo ' begun' >&2; until [ -e go ]; do sleep 0.1; done; wc -c; }"
                let build = try await sandbox.begin("docker buildx build -o - . | \(reader)", in: context)
                try await sandbox.cluster["a"].crash()
                try Data().write(to: URL(filePath: context + "/go"))
                let result = try await build.end(within: 30)
                #expect(result.errors.contains("has begun to receive an archive"), "\(result.errors)")
                #expect(Int(result.output.filter(\.isNumber)) ?? .max < 50_000_000)
            }
        }

        @Test func `a failed step is not repeated, and an interrupt cancels the build in the cluster`() async throws {
            try await ProxySandbox.with { sandbox in
                try await sandbox.connect()
                let failing = try sandbox.workspace.context("FROM \(sandbox.base)\nRUN echo ran-$((1+1)); exit 3\n")
                let result = try await sandbox.start("docker buildx build .", in: failing).end()
                #expect(result.errors.contains("exit code: 3") && result.errors.contains(">>> RUN"), "\(result.errors)")
                #expect(!result.errors.contains("failover]"))

                let context = try sandbox.workspace.context("FROM \(sandbox.base)\n\(Self.run) \(Self.gate)\n")
                let build = try await sandbox.begin("exec docker buildx build .", in: context)
                build.send(SIGINT)
                _ = try await build.end()
                try await eventually("the step has ended") {
                    try sandbox.workspace.leftovers(ofRoots: []).allSatisfy { !$0.hasPrefix("process") }
                }
            }
        }

        @Test func `an interrupt cancels the steps of a build whose coordinator hangs`() async throws {
            try await ProxySandbox.with { sandbox in
                let (a, b) = (try sandbox.cluster["a"], try sandbox.cluster["b"])
                try await a.drain([a])
                try await sandbox.connect()
                let context = try sandbox.workspace.context("FROM \(sandbox.base)\n\(Self.run) \(Self.gate)\n")
                let build = try await sandbox.begin("exec docker buildx build .", in: context)
                a.send(SIGSTOP)
                defer { a.send(SIGKILL) }
                // The third signal ends buildx at once.
                try await eventually("buildx has ended") {
                    build.send(SIGINT)
                    return !build.isRunning
                }
                try await eventually("the step has ended", within: 45) {
                    try FileManager.default.contentsOfDirectory(atPath: b.root + "/run").allSatisfy {
                        !FileManager.default.fileExists(atPath: "\(b.root)/run/\($0)/config.json")
                    }
                }
            }
        }

        @Test func `a step that kills its nodes does not visit them all`() async throws {
            try await ProxySandbox.with(["a", "b", "c", "d"]) { sandbox in
                // A cordoned node runs only steps of its own builds.
                try await sandbox.cluster["d"].drain(sandbox.cluster.nodes)
                try await sandbox.connect()
                let context = try sandbox.workspace.context("FROM \(sandbox.base)\nRUN \(Self.id); sleep 1000\n")
                let build = try sandbox.start("docker buildx build .", in: context)
                for (earlier, node) in sandbox.cluster.nodes.prefix(3).enumerated() {
                    try await eventually("the step runs at \(node.name)", within: 60, state: { build.errors }) {
                        Set(build.errors.matches(of: /\s([0-9a-f-]{36})\n/).map(\.1)).count > earlier
                    }
                    try await node.crash()
                }
                let result = try await build.end(within: 60)
                #expect(result.errors.contains("while they ran this step (a, b, c)"), "\(result.errors)")
            }
        }

        @Test func `the command can be repeated, and its proxy ends with the job`() async throws {
            try await ProxySandbox.with(["a"]) { sandbox in
                let (address, path) = (try sandbox.cluster["a"].address, sandbox.workspace.path)
                func proxies() throws -> Int {
                    try FileManager.default.contentsOfDirectory(atPath: "/proc").count {
                        (try? FileHandle(forReadingAtPath: "/proc/\($0)/cmdline")?.readToEnd())?
                            .contains(Data("\0connect\0\(address)\0".utf8)) == true
                    }
                }
                for _ in 0..<2 { try await sandbox.connect() }
                try await eventually("the first proxy ends") { try proxies() == 1 }
                _ = try await sandbox.peerbuild(["connect", "--stop"])
                try await eventually("the second proxy ends") { try proxies() == 0 }

                let job = """
                    : >job.env; GITHUB_ENV=job.env CI=true sh -c '\(try TestNode.binary()) connect \(address); true' >variables
                    grep -q '^BUILDX_BUILDER=' job.env
                    CI=true sh -c '\(try TestNode.binary()) connect \(address); true' >other; ! cmp -s variables other || exit 1
                    . ./variables; docker buildx inspect $BUILDX_BUILDER; \(try TestNode.binary()) status
                    """
                let result = try await sandbox.workspace.run(
                    ["env", "-u", "CI", "sh", "-ec", "cd \(path)\n" + job], environment: sandbox.environment)
                #expect(result.status == 0 && result.output.contains(/Status: +running/), "\(result)")
                try await eventually("the job's proxy ends") { try proxies() == 0 }
                #expect(try FileManager.default.contentsOfDirectory(atPath: path + "/peerbuild/connect") == [])
                #expect(try FileManager.default.contentsOfDirectory(atPath: path + "/buildx/instances") == [])

                let missing = try await sandbox.peerbuild(["connect", "unix://\(path)/missing.sock"])
                #expect(missing.status == 75 && missing.errors.contains("missing.sock"), "\(missing)")
            }
        }
    }
}
