package import Interfaces

/// What several nodes know of the same builds, as one list.
package enum HistoryMerge {
    /// The latest word on each reference, the oldest build first.
    package static func merged(_ lists: [[HistoryEntry]]) -> [HistoryEntry] {
        var latest: [String: HistoryEntry] = [:]
        for entry in lists.joined() {
            if let known = latest[entry.reference], !entry.supersedes(known) { continue }
            latest[entry.reference] = entry
        }
        return latest.values.sorted { ($0.created, $0.reference) < ($1.created, $1.reference) }
    }
}
