import ClusterModel
import OCI
import Scheduler
import Solver
import Testing

@Suite struct PlacementConstraintsTests {
    private static let amd64 = Platform(os: "linux", architecture: "amd64")
    private static let arm64 = Platform(os: "linux", architecture: "arm64")

    private func node(
        _ number: UInt64, _ platform: Platform = Self.amd64, _ capabilities: NodeCapabilities = [],
        condition: NodeCondition = .healthy, labels: [String: String] = [:]
    ) -> NodeInfo {
        var node = NodeInfo(peer: PeerID(rawValue: number), condition: condition, platforms: [platform], slots: 1)
        (node.name, node.capabilities, node.labels) = ("n\(number)", capabilities, labels)
        return node
    }

    /// Returns the names of the nodes that satisfy the constraints, as resolved for a cluster of these nodes.
    private func eligible(_ constraints: PlacementConstraints, _ nodes: [NodeInfo]) -> [String] {
        nodes.filter(constraints.resolved(among: nodes).isSatisfied).map(\.name)
    }

    @Test func `a native node is preferred to an emulator, and an emulator to any other node`() {
        let wanted = PlacementConstraints(platform: Self.arm64)
        let (plain, emulator) = (node(1), node(2, Self.amd64, NodeCapabilities(emulators: ["arm64"])))
        #expect(eligible(wanted, [plain, emulator, node(3, Self.arm64)]) == ["n3"])
        #expect(eligible(wanted, [plain, emulator]) == ["n2"])
        #expect(eligible(wanted, [plain]) == ["n1"])
    }

    @Test func `an emulator takes over when the native node has failed the step`() {
        var wanted = PlacementConstraints(platform: Self.arm64)
        wanted.excludedNodes = [PeerID(rawValue: 3)]
        let nodes = [node(1), node(2, Self.amd64, NodeCapabilities(emulators: ["arm64"])), node(3, Self.arm64)]
        #expect(eligible(wanted, nodes) == ["n2"])
    }

    @Test func `a 64-bit node runs the 32-bit platform of its family natively`() {
        let wanted = PlacementConstraints(platform: Platform(os: "linux", architecture: "386"))
        #expect(eligible(wanted, [node(1, Self.arm64, NodeCapabilities(emulators: ["386"])), node(2)]) == ["n2"])
    }

    @Test func `a step for a level of amd64 runs on a node that has it, or else on any amd64 node`() throws {
        let wanted = PlacementConstraints(platform: Platform("linux/amd64/v3"))
        let levels = (1...4).map { (level: Int) in node(UInt64(level), Self.amd64, .amd64(level: level)) }
        let declared = node(5, try #require(Platform("linux/amd64/v3")))
        #expect(eligible(wanted, levels + [declared, node(6, Self.arm64)]) == ["n3", "n4", "n5"])
        #expect(eligible(wanted, [levels[1], node(6, Self.arm64)]) == ["n2"])
        #expect(wanted.explanation(among: [levels[1]])?.contains("n2: has a CPU of level v2") == true)
    }

    @Test func `a node without 32-bit programs gets no such step`() {
        let wanted = PlacementConstraints(platform: Platform("linux/arm/v7"))
        let emulator = node(2, Self.amd64, NodeCapabilities(emulators: ["arm"]))
        #expect(eligible(wanted, [node(1, Self.arm64, .no32BitPrograms), emulator]) == ["n2"])
    }

    /// As in BuildKit v0.32, `util/archutil`.
    @Test func `a node lists its levels, its emulators and its 32-bit platforms`() {
        func names(_ node: NodeInfo) -> [String] { node.allPlatforms.map { String("\($0)".dropFirst(6)) } }
        let capabilities = NodeCapabilities(emulators: ["arm64"]).union(.amd64(level: 3))
        #expect(names(node(1, Self.amd64, capabilities)) == ["amd64", "amd64/v2", "amd64/v3", "arm64", "386"])
        #expect(names(node(1, Self.amd64, .no32BitPrograms)) == ["amd64"])
        #expect(names(node(1, Self.arm64)) == ["arm64", "arm/v7", "arm/v6"])
    }

    @Test func `a step runs without a network only if all suitable nodes are configured so`() throws {
        var wanted = PlacementConstraints(platform: Self.amd64)
        wanted.needsNetwork = true
        let isolated = node(1, Self.amd64, [.noStepNetwork, .stepNetworkDisabled])
        #expect(eligible(wanted, [isolated, node(2)]) == ["n2"])
        #expect(eligible(wanted, [isolated, node(2, condition: .draining)]) == ["n2"])
        #expect(eligible(wanted, [isolated]) == ["n1"])
        #expect(eligible(wanted, [isolated, node(2, Self.arm64)]) == ["n1"])
        var broken: NodeInfo = node(3, Self.amd64, .noStepNetwork)
        broken.networkProblem = "nft is missing"
        #expect(eligible(wanted, [broken]) == [])
        #expect(eligible(wanted, [isolated, broken]) == [])
        #expect(
            try #require(wanted.explanation(among: [broken])).contains("n3: gives steps no network: nft is missing"))
    }

    @Test func `a step without a node is not blamed on a network that no node is meant to give`() throws {
        var wanted = PlacementConstraints()
        wanted.needsNetwork = true
        var nodes = (1...2).map { node($0, Self.amd64, [.noStepNetwork, .stepNetworkDisabled]) }
        nodes[0].slots = 0
        wanted.excludedNodes = [nodes[1].peer]
        let text = try #require(wanted.obstacles(among: nodes))
        #expect(!text.contains("network") && text.contains("n2: has already failed or lost the step"), "\(text)")
        #expect(wanted.obstacles(among: [node(3, Self.amd64, .noStepNetwork)])?.contains("requires a network") == true)
    }

    @Test(arguments: [
        ("disk=ssd", ["n1"]), ("disk==ssd", ["n1"]), ("disk!=ssd", ["n2", "n3"]), ("disk=", []),
        ("org.mobyproject.buildkit.worker.hostname=n3", ["n3"]),
    ])
    func `a constraint flag selects nodes by label`(flag: String, expected: [String]) throws {
        var wanted = PlacementConstraints()
        wanted.labels = [try #require(LabelConstraint(flag: flag))]
        let nodes = [node(1, labels: ["disk": "ssd"]), node(2, labels: ["disk": "hdd"]), node(3)]
        #expect(eligible(wanted, nodes) == expected)
    }

    @Test(arguments: ["disk", "=ssd", "!=ssd", ""])
    func `a constraint flag needs a key and an operator`(flag: String) {
        #expect(LabelConstraint(flag: flag) == nil)
    }

    @Test func `the explanation names each requirement and what each node lacks`() throws {
        var wanted = PlacementConstraints()
        wanted.entitlements = ["security.insecure"]
        wanted.labels = [try #require(LabelConstraint(flag: "disk=ssd"))]
        let allows = NodeCapabilities(entitlements: ["security.insecure"])
        let nodes = [
            node(1, labels: ["disk": "ssd"]), node(2, Self.amd64, allows, labels: ["disk": "hdd"]),
            node(3, Self.amd64, allows, condition: .draining, labels: ["disk": "ssd"]), node(4), node(5),
        ]
        let text = try #require(wanted.explanation(among: nodes))
        for part in [
            "requires the entitlement security.insecure and label disk=ssd", "n1: does not allow security.insecure;",
            "n2: has label disk=hdd;", "n3: is cordoned", "--allow-insecure-entitlement security.insecure",
            "n4, n5: does not allow security.insecure and has no label disk",
        ] {
            #expect(text.contains(part), "\(text)")
        }
    }

    @Test func `the explanation stays short in a large cluster`() throws {
        var wanted = PlacementConstraints()
        wanted.labels = [try #require(LabelConstraint(flag: "rack=0"))]
        let nodes = (1...500).map { (number: UInt64) in node(number, labels: ["rack": "\(1 + number % 20)"]) }
        #expect(try #require(wanted.explanation(among: nodes)).count < 1_000)
    }
}
