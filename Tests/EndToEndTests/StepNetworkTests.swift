internal import Foundation
internal import Glibc
internal import Testing

/// The network access and isolation of steps.
extension EndToEnd {
    @Suite struct NetworkPool {
        /// Returns a Dockerfile whose step reports whether each address and port is open.
        private static func dockerfile(_ targets: [String], flags: String = "") -> String {
            let lines = targets.map { target in
                let colon = target.lastIndex(of: ":") ?? target.endIndex
                let words = "\(target[..<colon]) \(target[target.index(after: colon)...])"
                return
                    "nc -w 5 \(words) </dev/null >/dev/null 2>&1 && echo \"open=\(target)\" || echo \"closed=\(target)\""
            }
            return "FROM base\nRUN \(flags) \(lines.joined(separator: "; "))\n"
        }

        /// The targets that the step found open, in order.
        private static func open(_ result: Command.Result) -> [String] {
            // The step's own command is in the log too, with quotes.
            result.errors.split(separator: "\n").compactMap { line in
                line.range(of: " open=").map { String(line[$0.upperBound...]) }
            }.filter { !$0.contains("\"") }
        }

        private static func serve(_ port: Int, in namespace: String, _ workspace: Workspace) throws {
            // This is busybox's only server that stays in the foreground and also listens on IPv6.
            _ = try workspace.start(
                [
                    "nsenter", "--net=/run/netns/\(namespace)", "busybox", "httpd", "-f", "-p", "[::]:\(port)", "-h",
                    "/etc",
                ])
        }

        @Test func `a step reaches other machines and DNS, but neither nodes nor its node's local services`()
            async throws
        {
            try await withWorkspace { workspace in
                let network = try await NamespaceNetwork.make(["a", "b", "web"], in: workspace)
                let key = try await TestCluster.writeKey(in: workspace)
                let (own, other) = try (network.address(of: "a"), network.address(of: "b"))
                // Each node also listens on an address that it does not advertise.
                let further = ["a": "198.51.100.1", "b": "198.51.100.2"]
                for (name, address) in further {
                    try await workspace.check(
                        ["ip", "-n", network.namespace(of: name), "addr", "add", address + "/24", "dev", "eth0"])
                }
                let web = try (network.address(of: "web"), network.address6(of: "web"))
                let resolver = try workspace.write(
                    "nameserver 127.0.0.1\noptions timeout:2 attempts:5\n", to: "resolver")
                var nodes: [TestNode] = []
                for name in ["a", "b"] {
                    let node = try TestNode(
                        name, in: workspace, bind: "0.0.0.0:7946", join: name == "b" ? ["\(own):7946"] : [],
                        keyFile: key,
                        namespace: network.namespace(of: name), resolver: resolver,
                        more: [
                            "--addr", "tcp://0.0.0.0:1234", "--insecure", "--allow-insecure-entitlement",
                            "network.host", "--http", "0.0.0.0:7980",
                        ])
                    try await node.start()
                    nodes.append(node)
                }
                let node = nodes[0]
                try await node.waitForMember("b", "alive")
                try Self.serve(80, in: network.namespace(of: "web"), workspace)
                try Self.serve(80, in: network.namespace(of: "a"), workspace)
                let names = try workspace.start(
                    [
                        "nsenter", "--net=/run/netns/\(network.namespace(of: "a"))", "unshare", "--fork",
                        "--kill-child", "--pid", "sh", "-c", "dnsmasq \"$@\" & wait", "sh", "--keep-in-foreground",
                        "--conf-file=/dev/null", "--pid-file=", "--user=root", "--no-resolv", "--no-hosts",
                        "--bind-interfaces", "--listen-address=127.0.0.1", "--host-record=web.test,\(web.0)",
                    ], as: "dnsmasq")
                let base = try await BaseImage.make(in: workspace)
                let allowed = ["web.test:80", "\(web.0):80", "\(web.1):80", "\(own):80"]
                let nodesPorts = ([own, other, try network.address6(of: "b")] + further.values.sorted())
                    .flatMap { ["\($0):7946", "\($0):1234", "\($0):7980"] }
                let targets = allowed + nodesPorts + ["127.0.0.1:53", "127.0.0.1:80"]
                try await eventually("the servers answer", state: { node.log }) {
                    let context = try workspace.context(Self.dockerfile(allowed))
                    let result = try await node.mustBuild(context, base: base, ["--no-cache"])
                    return Self.open(result) == allowed
                }
                let result = try await node.mustBuild(workspace.context(Self.dockerfile(targets)), base: base)
                #expect(Self.open(result) == allowed, "\(result.errors)")
                let alone = try await node.mustBuild(
                    workspace.context(Self.dockerfile(targets, flags: "--network=none")), base: base)
                #expect(Self.open(alone) == [])
                let shared = try await node.mustBuild(
                    workspace.context(Self.dockerfile(targets, flags: "--network=host")), base: base,
                    ["--allow", "network.host"])
                #expect(Set(Self.open(shared)).isSuperset(of: nodesPorts.filter { !$0.hasPrefix("fd") }))
                names.send(SIGKILL)
                _ = try await names.end(within: 60)
                for node in nodes { try await node.stop() }
                #expect(try await Self.leftovers(in: network.namespace(of: "a"), workspace) == "")
            }
        }

        @Test func `steps and sources reach cloud metadata addresses only if the node allows it`() async throws {
            try await withWorkspace { workspace in
                let network = try await NamespaceNetwork.make(["a"], in: workspace)
                let space = network.namespace(of: "a")
                for address in ["169.254.169.254/32", "fd00:ec2::254/128"] {
                    try await workspace.check(["ip", "-n", space, "addr", "add", address, "dev", "lo"])
                }
                for port in [53, 80] { try Self.serve(port, in: space, workspace) }
                for port in [53, 80] {
                    let fetch = ["busybox", "wget", "-qO/dev/null", "http://169.254.169.254:\(port)/passwd"]
                    try await eventually("the server answers") {
                        (try? await workspace.check(network.command(on: "a", fetch))) != nil
                    }
                }
                let base = try await BaseImage.make(in: workspace)
                let targets = ["169.254.169.254:53", "169.254.169.254:80", "fd00:ec2::254:80"]
                for isAllowed in [false, true] {
                    let node = try TestNode(
                        "a", in: workspace, bind: "127.0.0.1:7946", keyFile: nil, namespace: space,
                        more: isAllowed ? ["--allow-cloud-metadata"] : [])
                    try await node.start()
                    func add(_ url: String) async throws -> Command.Result {
                        try await node.build(workspace.context("FROM base\nADD \(url) /x\n"), base: base)
                    }
                    let step = try await node.mustBuild(
                        workspace.context(Self.dockerfile(targets)), base: base, ["--no-cache"])
                    #expect(Self.open(step) == (isAllowed ? targets : [targets[0]]), "\(step.errors)")
                    let file = try await add("http://169.254.169.254/passwd")
                    #expect((file.status == 0) == isAllowed, "\(file.errors)")
                    if !isAllowed {
                        let git = try await add("git://169.254.169.254/r.git")
                        #expect(git.errors.contains("169.254.169.254:9418 is blocked"), "\(git.errors)")
                        #expect(file.errors.contains("--allow-cloud-metadata"), "\(file.errors)")
                    }
                    let own = try await add("http://127.0.0.1:7946/x")
                    #expect(own.errors.contains("127.0.0.1:7946 is blocked"), "\(own.errors)")
                    try await node.stop()
                }
            }
        }

        @Test
        func
            `a step reaches the node's ports only on the host's network, and the next node cleans up a killed node's network`()
            async throws
        {
            try await withWorkspace { workspace in
                let network = try await NamespaceNetwork.make(["a"], in: workspace)
                let base = try await BaseImage.make(in: workspace)
                let space = network.namespace(of: "a")
                let targets = ["127.0.0.1:7946", "127.0.0.1:1234", "\(try network.address(of: "a")):7946"]
                for (mode, open) in [("auto", []), ("host", Array(targets.prefix(2))), ("bridge", []), ("none", [])] {
                    let node = try TestNode(
                        "a", in: workspace, bind: "127.0.0.1:7946", keyFile: nil, namespace: space,
                        more: ["--addr", "tcp://127.0.0.1:1234", "--network-mode", mode])
                    try await node.start()
                    let result = try await node.mustBuild(
                        workspace.context(Self.dockerfile(targets)), base: base, ["--no-cache"])
                    #expect(Self.open(result) == open, "\(mode): \(result.errors)")
                    // The first node is killed, and leaves its nftables table behind.
                    if mode == "auto" { try await node.crash() } else { try await node.stop() }
                }
                #expect(try await Self.leftovers(in: space, workspace) == "")
            }
        }

        /// The commands that set up a firewall that forwards nothing and explicitly denies port 81, and that list its rules.
        private static func firewall(_ kind: String) -> (setup: String, listing: String) {
            guard kind == "firewalld" else {
                let setup = """
                    \(kind) -F; \(kind) -N DOCKER-USER; \(kind) -P FORWARD DROP && \(kind) -A FORWARD -j DOCKER-USER &&
                    \(kind) -A DOCKER-USER -p tcp --dport 81 -j REJECT
                    """
                return (setup, "\(kind) -S")
            }
            let setup = """
                nft 'add table inet firewalld; delete table inet firewalld; table inet firewalld {
                    chain filter_FORWARD_ZONES { reject with icmpx admin-prohibited; }
                    chain filter_FORWARD {
                        type filter hook forward priority filter + 10; ct state established,related accept;
                        tcp dport 81 reject; jump filter_FORWARD_ZONES; reject with icmpx admin-prohibited;
                    }; }'
                """
            return (setup, "nft list table inet firewalld")
        }

        /// With firewall-cmd installed, the node would talk to the machine's own firewalld.
        static let firewalls =
            ["iptables-nft", "iptables-legacy"]
            + (FileManager.default.fileExists(atPath: "/usr/bin/firewall-cmd") ? [] : ["firewalld"])

        @Test(arguments: firewalls)
        func `steps have a network and stay isolated behind a firewall that forwards nothing`(kind: String) async throws
        {
            try await withWorkspace { workspace in
                let network = try await NamespaceNetwork.make(["a", "web"], in: workspace)
                let (setup, listing) = Self.firewall(kind)
                try await workspace.check(network.command(on: "a", ["sh", "-c", setup]))
                let before = try await workspace.check(network.command(on: "a", ["sh", "-c", listing]))
                let (own, web) = try (network.address(of: "a"), network.address(of: "web"))
                for port in [80, 81] { try Self.serve(port, in: network.namespace(of: "web"), workspace) }
                let cluster = try await TestCluster.start(["a"], in: workspace, network: network)
                let node = try cluster["a"]
                let targets = ["\(web):80", "\(web):81", "\(own):7946"]
                let first = try await node.mustBuild(workspace.context(Self.dockerfile(targets)), base: cluster.base)
                #expect(Self.open(first) == ["\(web):80"], "\(first.errors)")

                // A machine that routes the steps' addresses to the node still cannot connect to a step.
                let script = "ip -o -4 addr show eth0 | sed 's/.*inet /address=/'; httpd -f -p 80 -h /etc"
                let build = try node.startBuild(workspace.context("FROM base\nRUN \(script)\n"), base: cluster.base)
                let step: String = try await eventually("the step's address", state: { build.errors }) {
                    build.errors.firstMatch(of: /address=([0-9.]+)\//).map { String($0.1) }
                }
                try await workspace.check(network.command(on: "web", ["ip", "route", "add", step, "via", own]))
                let request = ["curl", "--noproxy", "*", "--max-time", "2", "http://\(step)/"]
                let answer = try await workspace.run(network.command(on: "web", request))
                // curl's code for a timeout.
                #expect(answer.status == 28, "\(answer.errors)")
                build.send(SIGINT)
                _ = try await build.end()

                // A reload removes the node's rules.
                try await workspace.check(network.command(on: "a", ["sh", "-c", setup]))
                try await node.mustBuild(
                    workspace.context("FROM base\nRUN ping -c 1 -W 1 \(web)\n"), base: cluster.base)
                try await node.stop()
                #expect(try await workspace.check(network.command(on: "a", ["sh", "-c", listing])) == before)
            }
        }

        /// Returns the nftables tables and interfaces of nodes.
        private static func leftovers(in namespace: String, _ workspace: Workspace) async throws -> String {
            let enter = ["nsenter", "--net=/run/netns/\(namespace)"]
            let tables = try await workspace.check(enter + ["nft", "list", "tables"])
            let links = try await workspace.check(enter + ["ip", "-o", "link"])
            return (tables + links).split(separator: "\n").filter { $0.contains("peerbuild-") || $0.contains(": pb") }
                .joined(separator: "\n")
        }
    }
}
