internal import ClusterModel
internal import Interfaces

/// The repairs that a node's records need, given the entries of the nodes that should have their replicas.
struct ReplicaCheck: Hashable {
    /// The references of records that those nodes lack or have in an older version, newest first.
    private(set) var unreplicated: [String] = []
    /// The references for which another node has a deletion or pin that this node missed.
    private(set) var outdated: [String] = []

    init(own: [HistoryEntry], others: [[HistoryEntry]]) {
        var latest: [String: HistoryEntry] = [:]
        for entry in HistoryMerge.merged(others) { latest[entry.reference] = entry }
        for entry in own.sorted(by: { ($0.created, $0.reference) > ($1.created, $1.reference) }) {
            let other = latest[entry.reference]
            if let other, other.supersedes(entry) {
                outdated.append(entry.reference)
            } else if !entry.isDeleted, entry.completed != nil, other.map(entry.supersedes) ?? true {
                unreplicated.append(entry.reference)
            }
        }
    }
}

/// Schedules a check of the replicas once the set of live nodes has changed and then stayed the same for one interval.
///
/// A node that only restarts is back with its records by then.
struct ReplicaCheckSchedule {
    private var seen: Set<PeerID>?
    private var checked: Set<PeerID>?

    mutating func isDue(_ live: Set<PeerID>) -> Bool {
        defer { seen = live }
        // A node without peers cannot compare, and must check again when one returns.
        if live.isEmpty { checked = nil }
        return !live.isEmpty && live == seen && live != checked
    }

    /// Records that all records have a replica among these nodes.
    mutating func done(_ live: Set<PeerID>) { checked = live }

    /// Records a failed replication, so that the next interval checks again.
    mutating func missed() { checked = nil }
}
