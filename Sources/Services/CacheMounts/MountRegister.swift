package import CacheMap
package import ClusterModel
internal import OCI
package import Transfer

/// The writes that some replicas of a cache mount contain.
package struct MountVersion: Hashable, Sendable {
    var generation = MountGeneration()
    package var vector = VersionVector()

    /// The writes of both; a later generation supersedes all writes of an earlier one.
    func merging(_ other: MountVersion) -> MountVersion {
        guard generation.id == other.generation.id else {
            return generation.latest(other.generation) == generation ? self : other
        }
        return MountVersion(generation: generation, vector: vector.merging(other.vector))
    }

    package func covers(_ other: MountVersion) -> Bool { merging(other) == self }
}

extension MountVersion {
    /// The version of a mount that has no writes and was never reset.
    package static let empty = MountVersion()
}

/// What a node tells the arbiters of a cache mount about its replicas, and publishes in the cache map.
///
/// An active node may write at any time. An idle node registers as active before it writes again.
package struct HolderState: Hashable, Sendable {
    /// Orders the states of one node, and is never reused by it.
    let number: UInt64
    /// The writes of an idle node; nil if it is active.
    package let idle: MountVersion?
    /// The keys that the node's digest has only in this idle state; three, so that no false hit confirms an old one.
    package let idleKeys: [CacheKey]

    package init(number: UInt64, idle: MountVersion?) {
        (self.number, self.idle) = (number, idle)
        idleKeys = idle == nil ? [] : (0..<3).map { CacheKey(Digest.of("idle cache mount \(number) \($0)".utf8)) }
    }

    /// The keys of a node that has more mounts than its digest may list, and so may have any.
    static let overflowKeys = (0..<3).map { CacheKey(Digest.of("holder of further cache mounts \($0)".utf8)) }

    /// Returns the key that a node's digest has while the node has a replica of a mount, or is about to get one.
    package static func holderKey(of key: String) -> CacheKey {
        CacheKey(Digest.of("holder of cache mount \(key)".utf8))
    }
}

/// The states that the holders of cache mounts have registered at this node.
///
/// It is only in memory, and is never handed over: the cache map lists the same holders a few seconds later.
package struct MountRegister: Sendable {
    /// The maximum number of mounts; beyond it, the half that was registered least recently is dropped.
    static let mountsMax = 8_192

    private var mounts: [String: (turn: Int, states: [PeerID: HolderState])] = [:]
    private var turns = 0

    package init() {}

    package subscript(key: String) -> [PeerID: HolderState] { mounts[key]?.states ?? [:] }

    /// Stores a node's state, unless it is idle and older than the known one; to count as active is always safe.
    ///
    /// Returns whether other mounts were dropped.
    @discardableResult
    package mutating func store(_ state: HolderState, of node: PeerID, for key: String) -> Bool {
        var states = self[key]
        let known = states[node]?.number ?? 0
        states[node] =
            state.number >= known ? state : state.idle == nil ? .init(number: known, idle: nil) : states[node]
        turns += 1
        mounts[key] = (turns, states)
        guard mounts.count > Self.mountsMax else { return false }
        let median = mounts.values.map(\.turn).sorted()[Self.mountsMax / 2]
        mounts = mounts.filter { $0.value.turn > median }
        return true
    }

    /// Forgets a node that has died or left.
    package mutating func remove(_ node: PeerID) {
        for key in mounts.filter({ $0.value.states[node] != nil }).keys { mounts[key]?.states[node] = nil }
    }
}

/// An arbiter's list of the other nodes that may have writes to a cache mount.
package struct MountListing: Hashable, Sendable {
    /// The nodes whose writes the arbiter does not know.
    var active: [PeerID] = []
    /// The other holders, the one with the newest write first.
    var idle: [PeerID] = []
    /// The writes of all idle holders.
    var version = MountVersion()
}

extension MountListing {
    /// Combines the register with the cache map; a holder is idle only if both say so.
    ///
    /// `cacheMap` returns whether a peer's digest has a key; nil if the digest is unknown.
    package init(
        of key: String, registered: [PeerID: HolderState], peers: [PeerID], cacheMap: (PeerID, CacheKey) -> Bool?
    ) {
        self.init()
        let holderKey = HolderState.holderKey(of: key)
        var confirmed: [(latest: UInt64, node: PeerID)] = []
        for node in Set(peers).union(registered.keys) {
            let state = registered[node]
            if let state, let writes = state.idle, state.idleKeys.allSatisfy({ cacheMap(node, $0) == true }) {
                confirmed.append((writes.vector.latest, node))
                version = version.merging(writes)
                continue
            }
            let mayHaveWrites = state != nil && state?.idle?.vector.isEmpty != true
            let overflows = HolderState.overflowKeys.allSatisfy { cacheMap(node, $0) == true }
            if mayHaveWrites || overflows || cacheMap(node, holderKey) != false { active.append(node) }
        }
        active.sort()
        idle = confirmed.sorted { $0 > $1 }.map(\.node)
    }
}
