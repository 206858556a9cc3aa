internal import Foundation
internal import Glibc
internal import Testing

extension EndToEnd {
    /// Connection limits and certificate renewal of a node's listeners.
    @Suite struct Listeners {
        /// Opens COUNT silent connections to PORT from each of three addresses, then 400 a second, for each PORT:COUNT.
        private static let flood = """
            import socket, sys, time
            held, ports = [], [tuple(map(int, argument.split(":"))) for argument in sys.argv[1:]]
            def connect(port, source):
                held.append(socket.create_connection(("127.0.0.1", port), 30, (f"127.0.0.{source}", 0)))
                if len(held) > 900: held.pop(0).close()
            for port, count in ports: [connect(port, source) for source in (2, 3, 4) for _ in range(count)]
            print("open", flush=True)
            while True:
                for port, _ in ports: [connect(port, 2) for _ in range(20)]
                time.sleep(0.05)
            """

        private static func descriptors(of node: TestNode) throws -> Int {
            try FileManager.default.contentsOfDirectory(atPath: "/proc/\(node.process?.pid ?? 0)/fd").count
        }

        @Test func `probes, builds and new peers get through a flood of idle connections`() async throws {
            try await withWorkspace { workspace in
                let network = try await NamespaceNetwork.make(["a"], in: workspace)
                let certificates = try await TestCertificates.make("tls", in: workspace)
                let (key, base) = (
                    try await TestCluster.writeKey(in: workspace), try await BaseImage.make(in: workspace)
                )
                let node = try TestNode(
                    "a", in: workspace, bind: "127.0.0.1:7946", keyFile: key, namespace: network.namespace(of: "a"),
                    launcher: ["prlimit", "--nofile=256:1024"], more: certificates.nodeFlags)
                try await node.start()
                let flood = try workspace.start(
                    network.command(on: "a", ["python3", "-c", Self.flood, "1234:400", "7980:96", "7946:40"]))
                try await eventually("the connections are open", state: { flood.errors }) { flood.output == "open\n" }

                // Each of the three listeners keeps 64 connections under this descriptor limit.
                try await eventually("the node keeps few of them") { try Self.descriptors(of: node) < 300 }
                try await workspace.check(network.command(on: "a", certificates.curl("/livez")))
                let context = try workspace.context("FROM base\nRUN echo $(ulimit -Sn) $(ulimit -Hn) >/limits")
                let build = [try TestNode.binary(), "build", "--build-context", base.argument, "-o", context + "/out"]
                try await workspace.check(network.command(on: "a", build + certificates.clientFlags + [context]))
                // As with buildkitd and runc 1.4.1, a step gets the limits that the daemon was started with.
                #expect(try workspace.text(of: context + "/out/limits") == "256 1024\n")
                let limits = try workspace.text(of: "/proc/\(node.process?.pid ?? 0)/limits")
                #expect(limits.contains(/Max open files +1024 +1024/))

                let peer = try TestNode(
                    "b", in: workspace, join: ["127.0.0.1:7946"], keyFile: key, namespace: network.namespace(of: "a"))
                try await peer.start()
                try await peer.waitForMember("a", "alive")
                #expect(!peer.log.contains("retrying"), "\(peer.log)")
                #expect(flood.isRunning && node.log.contains("connection evicted"), "\(flood.errors)")
            }
        }

        @Test func `a busy node survives running out of descriptors`() async throws {
            try await withWorkspace { workspace in
                let cluster = try await TestCluster.start(["a"], in: workspace)
                let node = cluster.nodes[0]
                // libdispatch opens files once a second if tasks are queued: keep all threads busy on one CPU.
                let pid = "\(node.process?.pid ?? 0)"
                try await workspace.check(["taskset", "-acp", "0", pid])
                let noisy = try node.startBuild(try workspace.context("FROM base\nRUN yes"), base: cluster.base)
                try await eventually("the step runs", state: { noisy.errors }) { noisy.errors.contains(" y\n") }
                try await workspace.check(["prlimit", "--pid", pid, "--nofile=3:"])
                let waiting = try workspace.start([try TestNode.binary(), "status", "--addr", node.address])
                try await eventually("accept fails", state: { node.log }) { node.log.contains("cannot accept") }
                let start = ContinuousClock.now
                try await eventually("libdispatch has had three turns") { start.duration(to: .now) > .seconds(3) }
                try #require(node.process?.isRunning == true, "\(node.log.suffix(1_000))")

                try await workspace.check(["prlimit", "--pid", pid, "--nofile=1024:"])
                #expect(try await waiting.end().status == 0)
                noisy.send(SIGINT)
                try await node.mustBuild(try workspace.context("FROM base\nRUN true"), base: cluster.base)
            }
        }

        @Test func `the API and HTTP ports reload renewed certificates, and keep the old ones if invalid`()
            async throws
        {
            try await withWorkspace { workspace in
                let network = try await NamespaceNetwork.make(["a"], in: workspace)
                let old = try await TestCertificates.make("old", in: workspace)
                let new = try await TestCertificates.make("new", in: workspace)
                func mount(_ name: String) async throws {
                    // As the kubelet updates a Secret: one rename of a symlink above the files.
                    let script = "cd \(workspace.path) && ln -s \(name) next && mv -T next data"
                    try await workspace.check(["sh", "-c", script])
                }
                func accepts(_ certificates: TestCertificates) async throws -> [Bool] {
                    let status = [try TestNode.binary(), "status"] + certificates.clientFlags
                    return [
                        try await workspace.run(network.command(on: "a", status)).status == 0,
                        try await workspace.run(network.command(on: "a", certificates.curl("/metrics"))).status == 0,
                    ]
                }
                try await mount("old")
                let node = try TestNode(
                    "a", in: workspace, keyFile: nil, namespace: network.namespace(of: "a"),
                    more: TestCertificates(directory: workspace.path + "/data").nodeFlags)
                try await node.start()
                #expect(try await accepts(old) + accepts(new) == [true, true, false, false])

                let mixed = "cd \(workspace.path) && cp -a new mixed && cp old/node/tls.key mixed/node"
                try await workspace.check(["sh", "-c", mixed])
                try await mount("mixed")
                try await eventually("the key is refused", state: { node.log }) {
                    node.log.contains(/cannot reload.*--tlskey/)
                }
                #expect(try await accepts(old) == [true, true])

                try await mount("new")
                try await eventually("the reload", state: { node.log }) { node.log.contains("reloaded the TLS") }
                #expect(try await accepts(old) + accepts(new) == [false, false, true, true])
                let metrics = try await workspace.check(network.command(on: "a", new.curl("/metrics")))
                let expiry = metrics.firstMatch(of: /\npeerbuild_tls_certificate_expiry_timestamp_seconds (\d+)/)
                #expect(expiry.flatMap { Double($0.1) } ?? 0 > Date().timeIntervalSince1970 + 300 * 86_400)
            }
        }

        @Test func `nodes and clients trust the system's CA bundle where another distribution keeps it`() async throws {
            try await withWorkspace { workspace in
                let network = try await NamespaceNetwork.make(["a"], in: workspace)
                let (known, other) = (
                    try await TestCertificates.make("known", in: workspace),
                    try await TestCertificates.make("other", in: workspace)
                )
                let script =
                    #"mount -t tmpfs tmpfs /etc/ssl && cp "$0/node/ca.crt" /etc/ssl/ca-bundle.pem && exec "$@""#
                let suse = ["unshare", "--mount", "env", "-u", "SSL_CERT_FILE", "sh", "-c", script, known.directory]
                let node = try TestNode(
                    "a", in: workspace, keyFile: nil, namespace: network.namespace(of: "a"), launcher: suse,
                    more: known.nodeFlags)
                try await node.start()
                func add(from server: TestCertificates, port: Int) async throws -> (status: Int32, errors: String) {
                    let (files, client) = (server.directory + "/node/tls.", known.directory + "/client/tls.")
                    let serve = [
                        "openssl", "s_server", "-www", "-accept", "\(port)", "-cert", files + "crt", "-key",
                        files + "key",
                    ]
                    let started = try workspace.start(network.command(on: "a", serve))
                    try await eventually("the server listens") { started.output.contains("ACCEPT") }
                    let build = [
                        try TestNode.binary(), "build", "--addr", "tcp://localhost:1234", "--tlscert", client + "crt",
                        "--tlskey", client + "key",
                        try workspace.context("FROM scratch\nADD https://localhost:\(port)/f /"),
                    ]
                    let result = try await workspace.run(network.command(on: "a", suse + build))
                    return (result.status, result.errors)
                }
                let trusted = try await add(from: known, port: 8443)
                #expect(trusted.status == 0, "\(trusted.errors)")
                let refusal = try await add(from: other, port: 8444).errors
                #expect(refusal.contains("if the node lacks the server's CA"), "\(refusal)")
            }
        }

        @Test func `dial-stdio waits for a node that is starting`() async throws {
            try await withWorkspace { workspace in
                let node = try TestNode("a", in: workspace, keyFile: nil)
                let buildctl = workspace.path + "/buildctl"
                try FileManager.default.createSymbolicLink(atPath: buildctl, withDestinationPath: try TestNode.binary())
                let dial = try workspace.start([buildctl, "dial-stdio", "--addr", node.address])
                // Its first attempt to connect has failed once its socket thread exists.
                try await eventually("dial-stdio has started") {
                    (try? FileManager.default.contentsOfDirectory(atPath: "/proc/\(dial.pid)/task").count) ?? 9 > 2
                }
                try await node.start()
                let result = try await dial.end()
                #expect(result.status == 0, "\(result.errors)")
            }
        }
    }
}
