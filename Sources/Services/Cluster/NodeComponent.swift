package import ClusterModel
package import Gossip
package import Interfaces

/// A part of a node that serves peers, works in the background, or has state.
///
/// `Node.init` lists the components. The list's order is that of `start`, of membership changes and of a drain, and its
/// reverse is that of `stop`. Every method does nothing by default. See `docs/dev/extending/service.md`.
package protocol NodeComponent: CacheOwner {
    /// Adds the handlers of its peer services.
    func register(in services: inout PeerServiceRegistry)
    /// Does what must be done before the node serves any client or peer.
    func start() async
    /// Works in the background, as one of the node's jobs, until the task is cancelled.
    func run() async
    /// Receives the changes of all members, including this node, one at a time; it must not wait for peers.
    func memberChanged(_ change: MemberChange) async
    /// Follows the change by which a peer has lost its running work: it has died, restarted or, with `hasLeft`, left.
    func nodeLost(_ peer: PeerID, hasLeft: Bool) async
    /// Returns what replicates its data during one drain.
    func drainReplicator() -> (any DrainReplicator)?
    /// The number of entries in each of its tables that has a fixed limit.
    var stateUsage: [StateLimit: Int] { get async }
    /// Releases its resources; `leaving` tells whether the node announces that it leaves the cluster.
    ///
    /// It is also called on a node that has never run.
    func stop(leaving: Bool) async
}

extension NodeComponent {
    package func register(in services: inout PeerServiceRegistry) {}
    package func start() async {}
    package func run() async {}
    package func memberChanged(_ change: MemberChange) async {}
    package func nodeLost(_ peer: PeerID, hasLeft: Bool) async {}
    package func drainReplicator() -> (any DrainReplicator)? { nil }
    package var stateUsage: [StateLimit: Int] { [:] }
    package func stop(leaving: Bool) async {}
}

/// Reports and removes one kind of data on a node's disk, for `du`, `prune` and garbage collection.
package protocol CacheOwner: Sendable {
    /// Returns its entries, whose ids must be unique on the node.
    ///
    /// Slow reads of the disk belong on a `BlockingThread`.
    func cacheUsage() async throws -> [CacheUsage]
    /// Returns the entries of the whole node, after combining those that are only evicted together with its own data.
    func folding(_ entries: [CacheUsage]) async -> [CacheUsage]
    /// Removes one of its entries unless that has come into use; returns whether it is gone.
    func evict(_ entry: CacheUsage) async throws -> Bool
}

extension CacheOwner {
    package func cacheUsage() async throws -> [CacheUsage] { [] }
    package func folding(_ entries: [CacheUsage]) async -> [CacheUsage] { entries }
    package func evict(_ entry: CacheUsage) async throws -> Bool { false }
}

/// Copies one kind of data to the nodes in service, for as long as a drain lasts.
package protocol DrainReplicator: Sendable {
    /// Offers all that lacks a replica once; ends early if the task is cancelled.
    func replicateForDrain() async
    /// It is also read during a pass.
    var remainder: DrainRemainder { get async }
}

/// The data of one kind that would be lost if a draining node stopped now.
package struct DrainRemainder: Sendable {
    package var count: Int
    /// Names one item in progress messages, such as `cache mount`.
    package var noun: String
    /// The reason for the most recent refusal or failure.
    package var lastError: String?
    /// What the message of a complete drain says about this kind, if anything.
    package var summary: String?

    package init(_ count: Int, _ noun: String, lastError: String? = nil, summary: String? = nil) {
        self.count = count
        self.noun = noun
        self.lastError = lastError
        self.summary = summary
    }
}
