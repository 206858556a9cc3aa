package import ClusterModel
package import OCI

/// A node's capabilities and load, as known from gossip.
package struct NodeInfo: Hashable, Sendable {
    package var peer: PeerID
    package var condition: NodeCondition
    /// Whether the node has missed probes and may be dead.
    package var isSuspect: Bool
    /// The configured platforms, the native one first.
    ///
    /// If nil, the node is assumed to run every platform.
    package var platforms: [Platform]?
    /// The name for label constraints and error messages.
    package var name = ""
    /// The labels set with `--label`.
    package var labels: [String: String] = [:]
    /// The entitlements, emulators, devices and step network that the node offers.
    package var capabilities: NodeCapabilities = []
    /// The reason for `noStepNetwork`, which only the node itself knows.
    package var networkProblem: String?
    /// Nil if the node has not announced it yet.
    package var memory: NodeMemory?
    package var slots: Int
    package var running: Int
    /// The number of steps waiting for a slot.
    package var queued: Int

    package init(
        peer: PeerID, condition: NodeCondition = .healthy, isSuspect: Bool = false, platforms: [Platform]? = nil,
        slots: Int,
        running: Int = 0, queued: Int = 0
    ) {
        self.peer = peer
        self.condition = condition
        self.isSuspect = isSuspect
        self.platforms = platforms
        self.slots = slots
        self.running = running
        self.queued = queued
    }

    /// BuildKit's worker labels that are equal on all nodes; constraints can refer to them.
    package static let workerLabels = [
        workerPrefix + "executor": "oci", workerPrefix + "snapshotter": "overlayfs",
        workerPrefix + "oci.process-mode": "sandbox", workerPrefix + "selinux.enabled": "false",
    ]
    /// The prefix of the labels that BuildKit gives every worker.
    package static let workerPrefix = "org.mobyproject.buildkit.worker."

    /// The 32-bit architecture that each 64-bit one runs without an emulator.
    static let compatible = ["amd64": "386", "arm64": "arm"]

    /// The platforms that the node runs natively, by declaration or with an emulator; the native one is first.
    package var allPlatforms: [Platform] {
        var all = platforms ?? []
        let own = platforms?.first?.architecture ?? ""
        if own == "amd64" {
            all += (1...amd64Level).map { Platform(os: "linux", architecture: own, variant: "v\($0)") }
        }
        let architectures = capabilities.emulators + [Self.compatible[own]].compactMap { runs32Bit ? $0 : nil }
        for name in architectures {
            all.append(Platform(os: "linux", architecture: name))
            // As in buildkitd's list.
            if name == "arm" { all.append(Platform(os: "linux", architecture: name, variant: "v6")) }
        }
        var seen: Set<Platform> = []
        return all.filter { seen.insert($0).inserted }
    }

    private var runs32Bit: Bool { !capabilities.contains(.no32BitPrograms) }

    /// The highest level of amd64 that was detected or declared.
    var amd64Level: Int { (platforms ?? []).map(\.amd64Level).reduce(capabilities.amd64Level, max) }

    /// Returns the value of a node label or of one of BuildKit's worker labels.
    func label(_ key: String) -> String? {
        key == Self.workerPrefix + "hostname" ? name : Self.workerLabels[key] ?? labels[key]
    }

    /// Whether the node's CPU runs the platform's programs.
    func runsNatively(_ platform: Platform) -> Bool {
        guard let own = platforms?.first?.architecture else { return true }
        if own == platform.architecture { return platform.variant == nil || platform.amd64Level <= amd64Level }
        return runs32Bit && Self.compatible[own] == platform.architecture
    }

    /// Whether an emulator for the platform's architecture was detected or declared.
    func emulates(_ platform: Platform) -> Bool {
        let name = platform.architecture
        guard name != platforms?.first?.architecture else { return false }
        return capabilities.emulators.contains(name) || (platforms ?? []).contains { $0.architecture == name }
    }
}

extension Platform {
    /// The level of amd64 that the platform's programs need, 1 to 4; 1 for other architectures.
    var amd64Level: Int { architecture == "amd64" ? ["v2": 2, "v3": 3, "v4": 4][variant ?? ""] ?? 1 : 1 }
}
