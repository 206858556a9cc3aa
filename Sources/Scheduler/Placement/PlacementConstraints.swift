package import ClusterModel
package import OCI

/// The requirements that a node has to meet to run a vertex.
///
/// Placement and rebalancing filter nodes by them, and the executor checks them again before it runs the vertex. To add
/// one, see docs/dev/extending/placement-constraint.md; for the design,
/// docs/dev/decisions/005-placement-constraints.md.
package struct PlacementConstraints: Hashable, Sendable {
    /// The platform whose programs the node has to run; nil for any.
    package var platform: Platform?
    /// Whether an emulator satisfies `platform`.
    package var allowsEmulation = true
    /// The entitlements that the node has to allow.
    package var entitlements: [Entitlement] = []
    /// Conditions on the node's labels; all of them have to hold.
    package var labels: [LabelConstraint] = []
    /// The CDI devices that the node has to have.
    ///
    /// Gossip only says whether a node has any device; the executor checks the names.
    package var devices: [String] = []
    /// Whether the node has to give steps a network.
    package var needsNetwork = false
    /// Whether the node has to enforce egress lists, or run the recording proxy.
    package var needsEgressControl = false
    /// Whether the node has to give steps a network and processes of their own.
    package var needsIsolation = false
    /// The memory that the node has to allow the step; `resolved` lowers it to that of the largest nodes.
    package var memoryBytes: Int64 = 0
    /// Whether the step has only the memory for untrusted steps.
    package var isUntrusted = false
    /// The coordinator, if no other node may run the vertex.
    package var coordinator: PeerID?
    /// Whether a node without slots may run the vertex: only for operations that run no program, at their coordinator.
    package var allowsZeroSlots = false
    /// Nodes that must not get the vertex, for example because it failed there.
    package var excludedNodes: [PeerID] = []

    package init(platform: Platform? = nil) { self.platform = platform }

    /// Whether the node meets all requirements.
    ///
    /// Its load and health are not considered.
    package func isSatisfied(by node: NodeInfo) -> Bool {
        !excludedNodes.contains(node.peer) && unmet(by: node).isEmpty && memory(of: node) ?? .max >= memoryBytes
    }

    private func memory(of node: NodeInfo) -> Int64? { node.memory?.bytes(isUntrusted: isUntrusted) }

    /// Returns the node with the most memory for the step among those that meet the other constraints and take it.
    ///
    /// The first node is the coordinator, which takes its own steps also while it drains.
    package func largestNode(among nodes: [NodeInfo]) -> (name: String, bytes: Int64)? {
        let others = resolvedWithoutMemory(among: nodes)
        var largest: (name: String, bytes: Int64)?
        for (index, node) in nodes.enumerated() {
            guard let bytes = memory(of: node), bytes > largest?.bytes ?? 0,
                node.condition <= (index == 0 ? .draining : .degraded), others.isSatisfied(by: node)
            else { continue }
            largest = (node.name, bytes)
        }
        return largest
    }

    /// Returns the constraints to enforce in a cluster of these nodes.
    ///
    /// A platform that no suitable node has is not required: a single builder would try the step too, and many such
    /// steps succeed. A missing level of amd64 leaves the architecture required.
    /// A network is required unless all suitable nodes are configured to give steps none.
    /// Emulation is ruled out while a node can take the step natively.
    /// Memory is an estimate, so a step that fits no node is tried on the largest ones.
    package func resolved(among nodes: [NodeInfo]) -> PlacementConstraints {
        var resolved = resolvedWithoutMemory(among: nodes)
        guard memoryBytes > 0, let largest = largestNode(among: nodes)?.bytes else { return resolved }
        // Machines of one type differ a little.
        resolved.memoryBytes = memoryBytes <= largest ? memoryBytes : largest - largest / 32
        return resolved
    }

    private func resolvedWithoutMemory(among nodes: [NodeInfo]) -> PlacementConstraints {
        var resolved = self
        resolved.memoryBytes = 0
        guard platform != nil || needsNetwork else { return resolved }
        // Draining and excluded nodes count: a step must not lose its network because a node is cordoned.
        func isOffered(_ constraints: PlacementConstraints, by nodes: [NodeInfo]) -> Bool {
            nodes.contains { $0.condition != .notReady && constraints.unmet(by: $0).isEmpty }
        }
        resolved.needsNetwork = false
        if !isOffered(resolved, by: nodes), platform?.amd64Level != 1 { resolved.platform?.variant = nil }
        if !isOffered(resolved, by: nodes) { resolved.platform = nil }
        if needsNetwork {
            // A node whose network is broken counts: elsewhere, the step could succeed without its downloads.
            let withNetwork: [NodeInfo] = nodes.filter { !$0.capabilities.contains(.stepNetworkDisabled) }
            resolved.needsNetwork = isOffered(resolved, by: withNetwork)
        }
        var native = resolved
        native.allowsEmulation = false
        let runsNatively =
            native.platform != nil
            && nodes.contains { !$0.isSuspect && $0.condition < .draining && native.isSatisfied(by: $0) }
        return runsNatively ? native : resolved
    }

    /// Whether one of the nodes takes the vertex, so that there is no reason to wait for a new node.
    ///
    /// The first node is the coordinator, which takes its own steps also while it drains. A missing network is not
    /// waited for: the step fails at once, or `resolved` drops that requirement.
    package func canBePlaced(among nodes: [NodeInfo]) -> Bool {
        var required = self
        required.needsNetwork = false
        return nodes.enumerated().contains {
            ($0 == 0 || $1.condition != .draining) && required.isSatisfied(by: $1)
                && (memoryBytes == 0 || $1.memory != nil)
        }
    }

    /// The architecture of the nodes that run the vertex natively; nil if any node does.
    package var nativeArchitecture: String? {
        platform.map { platform in
            NodeInfo.compatible.first { $0.value == platform.architecture }?.key ?? platform.architecture
        }
    }

    /// Describes the node that the vertex waits for, such as "linux/arm64, the entitlement network.host".
    package var summary: String {
        let all =
            entitlements.map(Requirement.entitlement) + labels.map(Requirement.label) + devices.map(Requirement.device)
        let memory = memoryBytes >> 20 > 0 ? ["\(memoryBytes >> 20) MiB of memory"] : []
        return ([(platform ?? .host).description] + all.map(\.name) + memory).joined(separator: ", ")
    }

    /// Names the requirements that nodes do not meet and, for each node, why it cannot run the vertex.
    ///
    /// - Returns: nil if no node lacks a capability, so that the requirements are not the cause.
    package func explanation(among nodes: [NodeInfo]) -> String? {
        var required: [Requirement] = []
        var reasons: [(text: String, names: [String])] = []
        for node in nodes.sorted(by: { $0.name < $1.name }) {
            let missing = unmet(by: node)
            required += missing.filter { $0 != .coordinator && !required.contains($0) }
            let lacks = missing.contains(.coordinator) ? [.coordinator] : missing
            let text = lacks.isEmpty ? state(of: node) : lacks.map { $0.mismatch(at: node) }.joined(separator: " and ")
            if let index = reasons.firstIndex(where: { $0.text == text }) {
                reasons[index].names.append(node.name)
            } else {
                reasons.append((text, [node.name]))
            }
        }
        guard !required.isEmpty else { return nil }
        let lines = reasons.prefix(Self.listedMax).map { Self.list($0.names) + ": " + $0.text }
        let rest = reasons.count > Self.listedMax ? ["`peerbuild status` lists the other nodes"] : []
        return "the step requires \(required.map(\.name).joined(separator: " and ")), which no available node offers "
            + "(\((lines + rest).joined(separator: "; "))); \(required[0].remedy)"
    }

    /// Like `explanation`, for a vertex that no node has got; a network that is not enforced cannot be the cause.
    package func obstacles(among nodes: [NodeInfo]) -> String? {
        var enforced: PlacementConstraints = self
        enforced.needsNetwork = resolved(among: nodes).needsNetwork
        return enforced.explanation(among: nodes)
    }

    /// The maximum number of reasons, and of node names per reason, in an error message.
    private static let listedMax = 8

    private static func list(_ names: [String]) -> String {
        let more = names.count > listedMax ? " and \(names.count - listedMax) more" : ""
        return names.prefix(listedMax).joined(separator: ", ") + more
    }

    /// Explains why a node that meets the requirements does not get the vertex.
    private func state(of node: NodeInfo) -> String {
        if excludedNodes.contains(node.peer) { return "has already failed or lost the step" }
        return node.condition == .draining ? "is cordoned or draining" : "cannot run steps"
    }

    private func unmet(by node: NodeInfo) -> [Requirement] {
        var unmet: [Requirement] = []
        if let coordinator, coordinator != node.peer { unmet.append(.coordinator) }
        for name in entitlements where !node.capabilities.entitlements.contains(name) {
            unmet.append(.entitlement(name))
        }
        for label in labels where !label.isSatisfied(by: node.peer, labels: node.label) { unmet.append(.label(label)) }
        if let device = devices.first, !node.capabilities.contains(.devices) { unmet.append(.device(device)) }
        if let platform, !node.runsNatively(platform), !(allowsEmulation && node.emulates(platform)) {
            unmet.append(.platform(platform))
        }
        if needsNetwork, node.capabilities.contains(.noStepNetwork) { unmet.append(.network) }
        if needsEgressControl, !node.capabilities.contains(.egressControl) { unmet.append(.egressControl) }
        if needsIsolation, node.capabilities.contains(.noStepIsolation) { unmet.append(.isolation) }
        if node.slots == 0, !allowsZeroSlots { unmet.append(.slot) }
        return unmet
    }
}

/// One requirement, with its texts for error messages.
private enum Requirement: Hashable {
    case coordinator
    case entitlement(Entitlement)
    case label(LabelConstraint)
    case device(String)
    case platform(Platform)
    case network
    case egressControl
    case isolation
    case slot

    var name: String {
        switch self {
        case .coordinator: "the coordinator"
        case .entitlement(let name): "the entitlement \(name)"
        case .label(let label): "\(label)"
        case .device(let name): "the device \(name)"
        case .platform(let platform): "the platform \(platform)"
        case .network: "a network"
        case .egressControl: "egress control"
        case .isolation: "isolation from the node"
        case .slot: "a slot"
        }
    }

    func mismatch(at node: NodeInfo) -> String {
        switch self {
        case .coordinator: "may not use the client's secrets, because the cluster has no key"
        case .entitlement(let name): "does not allow \(name)"
        case .label(let label): label.mismatch(at: node.peer, labels: node.label)
        // BuildKit's message.
        case .device(let name): "required device \"\(name)\" is not registered"
        case .platform(let platform) where platform.architecture == node.platforms?.first?.architecture:
            "has a CPU of level v\(node.amd64Level)"
        case .platform(let platform):
            "is \(node.platforms?.first?.description ?? "another platform") without an emulator for "
                + platform.architecture
        case .network: "gives steps no network" + (node.networkProblem.map { ": " + $0 } ?? "")
        case .egressControl: "has no recording proxy and no egress lists"
        case .isolation: "shares its network or processes with steps"
        case .slot: "only coordinates (--slots 0)"
        }
    }

    var remedy: String {
        switch self {
        case .coordinator: "give the nodes a key with --cluster-key-file"
        case .entitlement(let name): "start a node with --allow-insecure-entitlement \(name)"
        case .label: "start a node with a matching --label, or change the constraint of the build or its scope"
        case .device: "add a CDI specification of the device to /etc/cdi on a node"
        case .platform: "add a node of that platform, or register QEMU in binfmt_misc with flag F"
        case .network: "see the warnings of `peerbuild status` on those nodes, or build with --network none"
        case .egressControl: "install iproute2 and nftables on the nodes"
        case .isolation: "add a node without --network-mode host and --no-process-sandbox for untrusted builds"
        case .slot: "add a node with slots, or let steps wait for one with --placement-timeout"
        }
    }
}
