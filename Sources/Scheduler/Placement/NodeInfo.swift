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
        (platforms ?? []) + capabilities.emulators.map { Platform(os: "linux", architecture: $0) }
    }

    /// Returns the value of a node label or of one of BuildKit's worker labels.
    func label(_ key: String) -> String? {
        key == Self.workerPrefix + "hostname" ? name : Self.workerLabels[key] ?? labels[key]
    }

    /// Whether the node's CPU runs programs of the platform's architecture.
    func runsNatively(_ platform: Platform) -> Bool {
        guard let own = platforms?.first?.architecture else { return true }
        return own == platform.architecture || Self.compatible[own] == platform.architecture
    }

    /// Whether an emulator for the platform's architecture was detected or declared.
    func emulates(_ platform: Platform) -> Bool { allPlatforms.contains { $0.architecture == platform.architecture } }
}
