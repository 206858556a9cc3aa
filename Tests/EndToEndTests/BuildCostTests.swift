internal import Foundation
internal import RegistryFixtures
internal import Testing

extension EndToEnd {
    /// Limits on the work of the most common builds, in counts that do not depend on the machine.
    @Suite struct BuildCosts {
        private static let builds = 4

        /// The limits leave room for garbage collection between the builds.
        ///
        /// Without it, an unchanged build syncs 11 times and writes 45 kB, and an edit 30 times and 230 kB.
        @Test(arguments: [("unchanged", 18, 120_000), ("edit", 50, 600_000)])
        func `a build asks the registry once, and syncs and writes little`(
            kind: String, syncsMax: Int, bytesMax: Int
        ) async throws {
            let registry = try await DockerRegistry.start()
            defer { registry.stop() }
            let front = try await LoopbackHTTPServer.start { request in
                guard request.header("Authorization") != nil else {
                    return .init(401, headers: [("WWW-Authenticate", #"Basic realm="test""#)])
                }
                return .init(307, headers: [("Location", "http://" + registry.host + request.target)])
            }
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let node = try cluster["a"]
                try await node.mustBuild(
                    workspace.context("FROM base"), base: cluster.base, ["--push", "-t", registry.host + "/base"])
                try workspace.write(
                    #"{"auths":{"\#(front.host)":{"username":"ann","password":"secret"}}}"#, to: "config.json")
                // Four megabytes in 400 files.
                let files = (0..<400).map {
                    (
                        "d\($0 / 20)/f\($0)",
                        String(repeating: "\($0) ".padding(toLength: 10, withPad: "-", startingAt: 0), count: 1_000)
                    )
                }
                let context = try workspace.context(
                    "FROM \(front.host)/base\nCOPY . /app\nRUN cat /app/d0/f0 > /out\n",
                    Dictionary(uniqueKeysWithValues: files))
                func build(_ number: Int) async throws {
                    if kind == "edit" { try Data("\(number)".utf8).write(to: URL(fileURLWithPath: context + "/d0/f0")) }
                    let result = try await workspace.run(
                        [try TestNode.binary(), "build", "--addr", node.address, context],
                        environment: ["DOCKER_CONFIG": workspace.path])
                    try #require(result.status == 0, "\(result)")
                }
                for number in 1...2 { try await build(-number) }
                let (pid, log, requests) = (
                    try #require(node.process?.pid), workspace.path + "/calls", front.requests.count
                )
                let calls = "trace=fsync,fdatasync,syncfs,write,pwrite64,copy_file_range"
                let strace = try workspace.start([
                    "strace", "-fyz", "-s0", "-b", "execve", "-e", calls, "-o", log, "-p", "\(pid)",
                ])
                try await eventually("strace has attached") { strace.errors.contains("attached") }
                for number in 1...Self.builds { try await build(number) }
                strace.send(SIGKILL)
                _ = try await strace.end()
                let lines = try workspace.text(of: log).split(separator: "\n").filter { $0.contains("<" + node.root) }
                let syncs = lines.count { $0.contains(/\b(fsync|fdatasync|syncfs)\(/) }
                let bytes = lines.reduce(0) { $0 + ($1.split(separator: " ").last.flatMap { Int($0) } ?? 0) }
                #expect(
                    front.requests.dropFirst(requests).map(\.method) == Array(repeating: "HEAD", count: Self.builds))
                #expect((1...syncsMax).contains(syncs / Self.builds), "\(lines)")
                #expect((1...bytesMax).contains(bytes / Self.builds), "\(lines)")
            }
            try await front.stop()
        }
    }
}
