package import ClusterModel
package import OCI

/// A node as gossip describes it: good enough to decide which nodes to ask for an offer.
package struct NodeInfo: Hashable, Sendable {
    package var peer: PeerID
    package var standing: NodeCondition
    /// Whether it has missed probes and may be dead.
    package var isSuspect: Bool
    /// Its configured platforms, the native one first; nil when it has not said, and then it is taken to run all.
    package var platforms: [Platform]?
    /// Its name, for label constraints and error messages.
    package var name = ""
    /// The labels that its operator gave it.
    package var labels: [String: String] = [:]
    /// Its entitlements, emulators, devices and step network.
    package var capabilities: NodeCapabilities = []
    package var slots: Int
    package var running: Int
    /// Segments waiting for a slot there.
    package var queued: Int

    package init(
        peer: PeerID, standing: NodeCondition = .well, isSuspect: Bool = false, platforms: [Platform]? = nil, slots: Int,
        running: Int = 0, queued: Int = 0
    ) {
        self.peer = peer
        self.standing = standing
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

    /// The platforms that it runs natively, by declaration or with an emulator; the native one is first.
    package var allPlatforms: [Platform] {
        (platforms ?? []) + capabilities.emulators.map { Platform(os: "linux", architecture: $0) }
    }

    /// The value of one of its own labels or of BuildKit's worker labels.
    func label(_ key: String) -> String? {
        key == Self.workerPrefix + "hostname" ? name : Self.workerLabels[key] ?? labels[key]
    }

    /// Whether its CPU runs programs of the platform's architecture.
    func runsNatively(_ platform: Platform) -> Bool {
        guard let own = platforms?.first?.architecture else { return true }
        return own == platform.architecture || Self.compatible[own] == platform.architecture
    }

    /// Whether it has detected an emulator for the platform's architecture, or its operator has declared one.
    func emulates(_ platform: Platform) -> Bool { allPlatforms.contains { $0.architecture == platform.architecture } }
}
