internal import Foundation
internal import Testing

extension EndToEnd {
    /// The node's machine `a` is between two networks: that of `out`, and that of `in`, which `out` must not reach.
    @Suite struct Forwarding {
        private struct Machines {
            static let inner: [String] = ["10.214.0.2", "fd00:214::2"]

            let network: NamespaceNetwork
            let workspace: Workspace

            init(in workspace: Workspace) async throws {
                self.workspace = workspace
                network = try await NamespaceNetwork.make(["a", "out"], in: workspace)
                try await run(on: "a", "sysctl -qw net.ipv4.ip_forward=0 net.ipv6.conf.all.forwarding=0")
                try await run(
                    on: "out",
                    "ip route add default via \(network.address(of: "a")); "
                        + "ip route add default via \(network.address6(of: "a"))")
                try await attach("in", as: "eth1", number: 214)
            }

            /// Adds a machine behind a new interface of `a`.
            func attach(_ name: String, as interface: String, number: Int) async throws {
                try await workspace.addNamespace(network.namespace(of: name))
                func addresses(_ device: String, _ host: Int) -> String {
                    "ip addr add 10.\(number).0.\(host)/24 dev \(device); "
                        + "ip addr add fd00:\(number)::\(host)/64 dev \(device) nodad; ip link set \(device) up"
                }
                let link: String =
                    "ip link add \(interface) type veth peer name eth0 netns \(network.namespace(of: name))"
                try await run(on: "a", "\(link); \(addresses(interface, 1))")
                try await run(
                    on: name,
                    "\(addresses("eth0", 2)); ip route add default via 10.\(number).0.1; "
                        + "ip route add default via fd00:\(number)::1")
            }

            @discardableResult
            func run(on name: String, _ script: String) async throws -> String {
                // A test's programs inherit blocked signals, and `wait` and `ping` need theirs.
                try await workspace.check(network.command(on: name, ["env", "--default-signal", "sh", "-ec", script]))
            }

            /// Returns the addresses that answer a ping.
            func reached(_ addresses: [String] = inner, from name: String = "out") async throws -> [String] {
                let pings: [String] = addresses.map { "busybox ping -c 1 -W 1 \($0) >/dev/null && echo \($0) &" }
                let output: String = try await run(on: name, pings.joined(separator: " ") + " wait")
                return addresses.filter(output.contains)
            }

            /// Starts a node on `a`, and waits until one of its steps has reached `in`.
            func startNode(_ name: String, base: BaseImage) async throws -> TestNode {
                let node: TestNode = try TestNode(
                    name, in: workspace, keyFile: nil, namespace: network.namespace(of: "a"))
                try await node.start()
                try await reachFromStep(of: node, base: base)
                return node
            }

            func reachFromStep(of node: TestNode, base: BaseImage) async throws {
                let pings: [String] = Self.inner.map { "timeout 30 sh -c 'until ping -c 1 -W 1 \($0); do :; done'" }
                let context: String = try workspace.context("FROM base\nRUN \(pings.joined(separator: " && "))\n")
                try await node.mustBuild(context, base: base, ["--no-cache"])
            }

            func settings() async throws -> String {
                try await run(on: "a", "grep . /proc/sys/net/ipv[46]/conf/*/forwarding; nft list tables")
            }
        }

        @Test func `a machine routes nothing else, also after a kill, and the last node restores it`() async throws {
            try await withWorkspace { workspace in
                let machines: Machines = try await Machines(in: workspace)
                let base: BaseImage = try await BaseImage.make(in: workspace)
                let before: String = try await machines.settings()
                let first: TestNode = try await machines.startNode("first", base: base)
                let second: TestNode = try await machines.startNode("second", base: base)
                try await first.stop()
                try await machines.reachFromStep(of: second, base: base)
                #expect(try await machines.reached() == [])
                try await second.crash()
                #expect(try await machines.reached() == [])
                try await machines.startNode("first", base: base).stop()
                #expect(try await machines.settings() == before)
            }
        }

        @Test func `a router that starts later works, and stays on when the node stops`() async throws {
            try await withWorkspace { workspace in
                let machines: Machines = try await Machines(in: workspace)
                let base: BaseImage = try await BaseImage.make(in: workspace)
                let node: TestNode = try await machines.startNode("a", base: base)
                let enable: String = "sysctl -qw net.ipv4.ip_forward=1 net.ipv6.conf.all.forwarding=1"
                // Docker protects the machine with its own policy only if it finds forwarding off.
                #expect(try await machines.run(on: "a", "sysctl -n net.ipv4.ip_forward") == "0\n")
                try await machines.run(on: "a", enable)
                try await eventually("the router works") { try await machines.reached() == Machines.inner }
                try await node.stop()
                #expect(try await machines.reached() == Machines.inner)

                // After a kill nobody lifts the restriction, but it does not concern a new interface.
                try await machines.run(on: "a", enable.replacing("=1", with: "=0"))
                try await machines.startNode("a", base: base).crash()
                try await machines.run(on: "a", enable)
                try await machines.attach("container", as: "docker0", number: 215)
                try await eventually("a container has a network") {
                    try await machines.reached(from: "container") == Machines.inner
                }
            }
        }
    }
}
