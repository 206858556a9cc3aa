internal import ClusterModel
internal import Interfaces

/// What a node has to do about its records, now that it knows what the other live nodes have.
struct ReplicaCheck: Hashable {
    /// References of records that no other live node has, the newest first.
    private(set) var unreplicated: [String] = []
    /// References on which another node has a later word: a deletion or a pin that this node has missed.
    private(set) var outdated: [String] = []

    init(own: [HistoryEntry], others: [[HistoryEntry]]) {
        var latest: [String: HistoryEntry] = [:]
        for entry in HistoryMerge.merged(others) { latest[entry.reference] = entry }
        for entry in own.sorted(by: { ($0.created, $0.reference) > ($1.created, $1.reference) }) {
            let other = latest[entry.reference]
            if let other, other.supersedes(entry) {
                outdated.append(entry.reference)
            } else if !entry.isDeleted, entry.completed != nil,
                other?.created != entry.created || other?.completed == nil
            {
                unreplicated.append(entry.reference)
            }
        }
    }
}

/// Says when it is time for a `CopyCheck`: the set of live nodes has changed, and has stayed as it is for one turn.
///
/// A node that only restarts is back by then, with its records.
struct ReplicaCheckSchedule {
    private var seen: Set<PeerID>?
    private var checked: Set<PeerID>?

    mutating func isDue(_ live: Set<PeerID>) -> Bool {
        defer { seen = live }
        // Alone there is nobody to compare with; whoever comes back then has news.
        if live.isEmpty { checked = nil }
        return !live.isEmpty && live == seen && live != checked
    }

    /// All records have a copy among these nodes.
    mutating func done(_ live: Set<PeerID>) { checked = live }

    /// A record has none: the next turn looks again.
    mutating func missed() { checked = nil }
}
