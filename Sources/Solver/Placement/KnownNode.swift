package import ClusterModel
package import OCI

/// A node as gossip describes it: good enough to decide which nodes to ask for an offer.
package struct KnownNode: Hashable, Sendable {
    package var peer: PeerID
    package var standing: Standing
    /// Whether it has missed probes and may be dead.
    package var isSuspect: Bool
    /// The platforms that it runs steps for; nil when it has not said, and then it is taken to run all.
    package var platforms: [Platform]?
    package var slots: Int
    package var running: Int
    /// Segments waiting for a slot there.
    package var queued: Int

    package init(
        peer: PeerID, standing: Standing = .well, isSuspect: Bool = false, platforms: [Platform]? = nil, slots: Int,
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

    /// Whether a peer may give it a step of that platform.
    func takesWork(for platform: Platform?) -> Bool { !isSuspect && standing != .draining && runs(platform) }

    /// Whether it runs steps of the platform's architecture; steps without a platform run everywhere.
    func runs(_ platform: Platform?) -> Bool {
        guard let platform, let platforms else { return true }
        return platforms.contains { $0.architecture == platform.architecture }
    }
}
