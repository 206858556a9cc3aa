internal import Foundation
internal import RegistryFixtures
internal import Testing

/// Clusters whose machines differ: emulators, firewalls, MTUs, and servers that only one of them reaches.
extension EndToEnd {
    @Suite struct Placement {
        /// The flags that keep a build's steps on one node.
        private static func only(_ name: String) -> [String] {
            ["--constraint", "org.mobyproject.buildkit.worker.hostname=\(name)"]
        }

        private static func wait(
            for condition: String, of name: String, at node: TestNode, toBe expected: Bool = true
        ) async throws {
            try await eventually("\(condition) of \(name) is \(expected) at \(node.name)", state: { node.log }) {
                try await node.status().conditions(of: name).contains(condition) == expected
            }
        }

        // MARK: Emulators

        /// The first 20 bytes of a program for s390x.
        private static let foreignHeader: [UInt8] =
            [0x7F, 0x45, 0x4C, 0x46, 2, 2, 1] + [UInt8](repeating: 0, count: 9) + [0, 2, 0, 22]

        /// Starts a node with a binfmt_misc table of its own (Linux 6.7), in which `echo` is the interpreter for s390x.
        private static func emulatorLauncher(_ workspace: Workspace) async throws -> [String] {
            let holder = try workspace.start(["unshare", "--user", "--mount", "sleep", "600"])
            try await eventually("the user namespace exists") {
                try await workspace.check(["cat", "/proc/\(holder.pid)/uid_map"]).isEmpty
            }
            for map in ["uid_map", "gid_map"] {
                try await workspace.check(["sh", "-c", "echo 0 0 65536 >/proc/\(holder.pid)/\(map)"])
            }
            try FileManager.default.copyItem(atPath: "/bin/busybox", toPath: workspace.path + "/echo")
            let magic = foreignHeader.map { String(format: "\\x%02x", $0) }.joined()
            let script = """
                mount -t binfmt_misc none /proc/sys/fs/binfmt_misc &&
                printf %s ':any-name:M::\(magic)::\(workspace.path)/echo:F' >/proc/sys/fs/binfmt_misc/register &&
                exec "$@"
                """
            return ["nsenter", "--target", "\(holder.pid)", "--user", "--mount", "sh", "-c", script, "sh"]
        }

        private static var canEmulate: Bool {
            ProcessInfo.processInfo.isOperatingSystemAtLeast(.init(majorVersion: 6, minorVersion: 7, patchVersion: 0))
                && !FileManager.default.fileExists(atPath: "/proc/sys/fs/binfmt_misc/qemu-s390x")
        }

        @Test(.enabled(if: canEmulate, "needs Linux 6.7, and a machine without an emulator for s390x"))
        func `a foreign step runs on the node that has an emulator`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let plain = try cluster["a"]
                let context = try workspace.context(
                    "FROM scratch\nCOPY --chmod=755 program /\nRUN --network=none [\"/program\", \"emulated\"]\n")
                try Data(Self.foreignHeader + [UInt8](repeating: 0, count: 64))
                    .write(to: URL(filePath: context + "/program"))
                let flags = ["--platform", "linux/s390x"]
                let failed = try await plain.build(context, base: cluster.base, flags)
                #expect(failed.errors.contains("without an emulator for s390x"), "\(failed.errors)")

                let emulating = try TestNode(
                    "b", in: workspace, join: [try await plain.peerAddress()], keyFile: workspace.path + "/key",
                    launcher: try await Self.emulatorLauncher(workspace), more: ["--network-mode", "host"])
                try await emulating.start()
                try await plain.waitForMember("b", "alive")
                let members = try await plain.status().members
                #expect(members.filter { $0.platforms.contains("linux/s390x") }.map(\.name) == ["b"])
                let built = try await plain.mustBuild(context, base: cluster.base, flags)
                #expect(built.errors.contains("/program emulated\n"), "\(built.errors)")
            }
        }

        @Test func `the default platform is the cluster's, whichever nodes join or remain`() async throws {
            try await withWorkspace { workspace in
                let foreign = ["--platform", "linux/s390x"]
                // This machine has run alone before the cluster existed.
                let earlier = try TestNode("b", in: workspace, keyFile: nil, more: foreign)
                try await earlier.start()
                _ = try await earlier.stop()
                let cluster = try await TestCluster.start(["a"], in: workspace, more: ["--platform", "linux/riscv64"])
                let (first, seed) = (try cluster["a"], try await cluster["a"].peerAddress())
                let context = try workspace.context(
                    "FROM scratch\nARG TARGETARCH BUILDARCH\nCOPY <<END /platform\n$TARGETARCH $BUILDARCH\nEND\n")
                func platform(at node: TestNode) async throws -> String {
                    try await node.mustBuild(context, base: cluster.base, ["-o", workspace.path + "/out"])
                    return try workspace.text(of: workspace.path + "/out/platform")
                }
                func join(_ name: String, _ flags: [String]) async throws -> TestNode {
                    let node = try TestNode(
                        name, in: workspace, join: [seed], keyFile: workspace.path + "/key", more: flags)
                    try await node.start()
                    return node
                }
                let other = try await join("b", foreign)
                for node in [other, first] { #expect(try await platform(at: node) == "riscv64 riscv64\n") }

                let configured = try await join("c", ["--default-platform", "linux/ppc64le"])
                for node in [configured, first, other] {
                    try await eventually("\(node.name) follows the setting", within: 30) {
                        try await platform(at: node) == "ppc64le ppc64le\n"
                    }
                }
                for node in [first, configured, other] { _ = try await node.stop() }
                try await other.start()
                #expect(try await platform(at: other) == "ppc64le ppc64le\n")
                #expect(try await other.command(["status"]).output.contains("the default platform is linux/ppc64le"))
            }
        }

        // MARK: Step networks

        @Test func `steps avoid a node while its firewall forwards nothing`() async throws {
            try await withWorkspace { workspace in
                let network = try await NamespaceNetwork.make(["a", "b", "web"], in: workspace)
                let cluster = try await TestCluster.start(["a", "b"], in: workspace, network: network)
                let (first, second) = try (cluster["a"], cluster["b"])
                func ping(_ name: String) async throws -> Command.Result {
                    let step = "RUN ping -c 1 -W 2 \(try network.address(of: "web")) && echo \(name)"
                    return try await first.build(workspace.context("FROM base\n\(step)\n"), base: cluster.base)
                }
                #expect(try await ping("open").status == 0)
                #expect(try await first.explain().vertex("open").node == "a")

                // The node detects the firewall when a step fails, and that step fails over.
                let wall = "table inet wall { chain passing { type filter hook forward priority 0; policy drop; }; }"
                try await workspace.check(network.command(on: "a", ["nft", wall]))
                let moved = try await ping("blocked")
                #expect(moved.status == 0, "\(moved.errors)")
                #expect(try await first.explain().vertex("blocked").node == "b")
                try await Self.wait(for: "no-step-network", of: "a", at: second)
                let known = try await ping("known")
                #expect(known.status == 0)
                #expect(!known.errors.contains("had no network"), "\(known.errors)")

                try await first.drain([second])
                let refused = try await ping("nowhere")
                #expect(refused.errors.contains("a: gives steps no network"), "\(refused.errors)")
                #expect(refused.errors.contains("b: is cordoned"), "\(refused.errors)")

                try await workspace.check(network.command(on: "a", ["nft", "delete table inet wall"]))
                try await Self.wait(for: "no-step-network", of: "a", at: first, toBe: false)
                #expect(try await ping("again").status == 0)
            }
        }

        @Test func `a step that ignores a failed download fails if the only node has lost its network`() async throws {
            try await withWorkspace { workspace in
                let network: NamespaceNetwork = try await NamespaceNetwork.make(["a", "web"], in: workspace)
                let cluster: TestCluster = try await TestCluster.start(["a"], in: workspace, network: network)
                let web: String = try network.address(of: "web")
                func build(_ step: String) async throws -> Command.Result {
                    try await cluster["a"].build(workspace.context("FROM base\nRUN \(step)\n"), base: cluster.base)
                }
                // The connection is refused, which is no fault of the network.
                #expect(try await build("wget -qO- http://\(web):9/ | sh").status == 0)

                let wall: String =
                    "table inet wall { chain passing { type filter hook forward priority 0; policy drop; }; }"
                try await workspace.check(network.command(on: "a", ["nft", wall]))
                // A cached result would let the second build succeed.
                for _ in 0..<2 {
                    let result: Command.Result = try await build("timeout 2 wget -qO- http://\(web):9/ | sh")
                    #expect(result.status == 1)
                    #expect(result.errors.contains("firewall does not forward"), "\(result.errors)")
                }
                #expect(try await build("--network=none true").status == 0)
            }
        }

        // MARK: Stalled transfers

        /// Three independent steps whose results are combined.
        private static func wideBuild(_ name: String, _ workspace: Workspace) throws -> String {
            let stages = (0..<3).map {
                "FROM base AS s\($0)\nRUN head -c 300000 /dev/urandom >/o\($0) && echo \(name)\($0)\n"
            }
            let copies = (0..<3).map { "COPY --from=s\($0) /o\($0) /\n" }
            return try workspace.context(stages.joined() + "FROM scratch\n" + copies.joined())
        }

        @Test(arguments: ["meta length > 1300 drop"] + (isFullSize ? ["meta l4proto tcp drop"] : []))
        func `a node whose transfers stall is reported and avoided until it recovers`(rule: String) async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a", "b", "c"], in: workspace, namespaces: true, slots: 1)
                let network = try #require(cluster.network)
                let (healthy, other, lame) = try (cluster["a"], cluster["b"], cluster["c"])
                for name in ["a", "b", "c"] {
                    let source = name == "c" ? "iifname eth0" : "ip saddr \(try network.address(of: "c"))"
                    let chain = "chain in { type filter hook prerouting priority -400; \(source) \(rule); }"
                    try await workspace.check(network.command(on: name, ["nft", "table inet lame { \(chain); }"]))
                }
                func executors(_ name: String, at node: TestNode, _ flags: [String] = []) async throws -> Set<String> {
                    let output = ["-o", "type=local,dest=\(workspace.path)/\(name)"]
                    try await node.mustBuild(Self.wideBuild(name, workspace), base: cluster.base, output + flags)
                    let report = try await node.explain()
                    return Set(try (0..<3).compactMap { try report.vertex("\(name)\($0)").node })
                }
                _ = try await executors("first", at: healthy)
                for node in cluster.nodes { try await Self.wait(for: "transfers-stall", of: "c", at: node) }
                for node in cluster.nodes {
                    let blamed = try await node.status().members.filter { $0.conditions.contains("transfers-stall") }
                    #expect(blamed.map(\.name) == ["c"], "\(node.log)")
                }
                #expect(try await executors("second", at: other).isSubset(of: ["a", "b"]))
                #expect(try await executors("third", at: lame) == ["c"])

                for name in ["a", "b", "c"] {
                    try await workspace.check(network.command(on: name, ["nft", "delete table inet lame"]))
                }
                for node in cluster.nodes {
                    for name in ["a", "b", "c"] {
                        try await Self.wait(for: "transfers-stall", of: name, at: node, toBe: false)
                    }
                }
                #expect(try await executors("fourth", at: healthy, Self.only("c")) == ["c"])
            }
        }

        // MARK: Servers that only the coordinator reaches

        /// Serves /file and the git repository /r.git on a machine's port 8080.
        private static func serveFiles(
            on name: String, _ network: NamespaceNetwork, _ workspace: Workspace
        ) async throws {
            try workspace.write("download\n", to: "www/file")
            let source = (try workspace.write("commit\n", to: "source/tracked") as NSString).deletingLastPathComponent
            let script = """
                cd "$0" && git init -q -b main && git add . && git -c user.name=t -c user.email=t@localhost commit -qm t &&
                git clone -q --bare . ../www/r.git && git -C ../www/r.git update-server-info
                """
            try await workspace.check(["sh", "-c", script, source])
            _ = try workspace.start(
                network.command(on: name, ["busybox", "httpd", "-f", "-p", "8080", "-h", workspace.path + "/www"]))
            try await eventually("the web server answers") {
                let fetch = ["busybox", "wget", "-qO-", "http://127.0.0.1:8080/file"]
                return try await workspace.run(network.command(on: name, fetch)).status == 0
            }
        }

        @Test(arguments: ["127.0.0.1", "192.0.2.7"])
        func `servers that only the coordinator reaches work for steps on other nodes`(address: String) async throws {
            try await withWorkspace { workspace in
                let network = try await NamespaceNetwork.make(["a", "b", "c"], in: workspace)
                try await workspace.check(network.command(on: "a", ["ip", "addr", "add", "192.0.2.7/32", "dev", "lo"]))
                let registry = try await DockerRegistry.start(address: address, namespace: network.namespace(of: "a"))
                defer { registry.stop() }
                try await Self.serveFiles(on: "a", network, workspace)
                let configuration = try workspace.write("[registry.\"\(registry.host)\"]\nhttp = true\n", to: "c.toml")
                let cluster = try await TestCluster.start(
                    ["a", "b", "c"], in: workspace, network: network, more: ["--config", configuration])
                let coordinator = try cluster["a"]
                let elsewhere = ["--constraint", "org.mobyproject.buildkit.worker.hostname!=a"]
                func emptyCluster() async throws {
                    for node in cluster.nodes { try await node.stop() }
                    for node in cluster.nodes {
                        try FileManager.default.removeItem(atPath: node.root)
                        try await node.start()
                    }
                    for name in ["b", "c"] { try await coordinator.waitForMember(name, "alive") }
                }
                let (image, cache) = (registry.host + "/image", "type=registry,ref=\(registry.host)/cache")
                let sources = try workspace.context(
                    """
                    FROM base
                    ADD http://\(address):8080/file /
                    ADD http://\(address):8080/r.git#main /
                    RUN cat /file /tracked /proc/sys/kernel/random/uuid >/made
                    """)
                try await coordinator.mustBuild(
                    sources, base: cluster.base, elsewhere + ["--push", "-t", image, "--cache-to", cache])
                #expect(try await coordinator.explain().vertex(">/made").node != "a")

                try await emptyCluster()
                let pulled = try workspace.context("FROM \(image)\nRUN cp /made /copy\n")
                try await coordinator.mustBuild(
                    pulled, base: cluster.base, elsewhere + ["-o", workspace.path + "/one"])
                #expect(try await coordinator.explain().vertex("/copy").node != "a")
                let made = try workspace.text(of: workspace.path + "/one/copy")
                #expect(made.hasPrefix("download\ncommit\n"))

                try await coordinator.mustBuild(
                    sources, base: cluster.base, elsewhere + ["--cache-from", cache, "-o", workspace.path + "/two"])
                #expect(try workspace.text(of: workspace.path + "/two/made") == made)
            }
        }
    }
}
