package import ClusterModel
package import OCI

/// Chooses the arbiters of a cache mount: the first three members by rendezvous hash, of which two are a quorum.
///
/// A member that is down keeps its place for `settleTime`, and one that is up counts only after that time. So an
/// arbiter that counts was among the first three in every view of the last seconds, and the quorums of two nodes
/// intersect even if their member lists differ. What was registered before is in the cache map.
package struct MountArbiters: Sendable {
    static let count = 3
    static let quorum = 2

    /// The nodes with which a search begins.
    package struct Choice: Hashable, Sendable {
        /// The live arbiters.
        package var all: [PeerID]
        /// Those of them whose answers count.
        package var settled: [PeerID]
        var quorum: Int
        /// The members that have just returned or restarted; the arbiters may not know their mounts yet.
        var returned: [PeerID]
    }

    private struct Change {
        /// Nil if the member is down.
        var boot: UInt64?
        var time: Duration
        var isReturn = false
    }

    private let settleTime: Duration
    private var changes: [PeerID: Change]

    /// Times are those of one monotonic clock.
    package init(selfID: PeerID, settleTime: Duration, at now: Duration) {
        self.settleTime = settleTime
        changes = [selfID: Change(boot: 0, time: now)]
    }

    /// The members that are up, including this node, in no particular order.
    package var members: [PeerID] { changes.compactMap { $1.boot == nil ? nil : $0 } }

    /// Records a peer's state; `boot` is nil if it is down.
    package mutating func update(_ peer: PeerID, boot: UInt64?, isReturn: Bool, at now: Duration) {
        guard changes[peer]?.boot != boot || isReturn else { return }
        if boot == nil { changes = changes.filter { [settleTime] in $1.boot != nil || now - $1.time < settleTime } }
        changes[peer] = Change(boot: boot, time: now, isReturn: isReturn)
    }

    /// Treats a member as if it had just started.
    mutating func unsettle(_ node: PeerID, at now: Duration) { changes[node]?.time = now }

    /// Whether a member has been up without interruption for `settleTime`.
    package func isSettled(_ node: PeerID, at now: Duration) -> Bool {
        changes[node].map { $0.boot != nil && now - $0.time >= settleTime } ?? false
    }

    /// `live` includes this node, and may be ahead of the updates.
    package func choose(for name: Digest, among live: Set<PeerID>, at now: Duration) -> Choice {
        let recent = changes.filter { now - $1.time < settleTime }
        let first = RendezvousHash.first(Self.count, of: live.union(members).union(recent.keys), for: name)
        let all = first.filter(live.contains)
        return Choice(
            all: all, settled: all.filter { isSettled($0, at: now) }, quorum: min(Self.quorum, first.count),
            returned: recent.filter { $1.isReturn && live.contains($0) }.keys.sorted())
    }
}
