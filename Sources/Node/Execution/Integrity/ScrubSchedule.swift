internal import OCI

/// Decides which layers and blobs the scrub verifies next; it has no I/O and no clock.
struct ScrubSchedule {
    /// A layer or a blob.
    struct Item: Hashable, Sendable {
        var digest: Digest
        var isLayer: Bool
        /// When it was stored or last verified, in Unix seconds.
        var verified: Int64
        /// Whether steps have read it since then.
        var hasReaders = false
    }

    /// Bounds how long results that were built on a damaged layer stay in use, at the cost of reading hot layers that often.
    private static let readIntervalSecondsMax: Int64 = 300

    /// Seconds between two verifications of the same item; at least 1.
    let intervalSeconds: Int64

    /// The interval for layers that steps have read.
    var readIntervalSeconds: Int64 { min(intervalSeconds, Self.readIntervalSecondsMax) }

    /// The items that are due at `now`, by the multiple of their interval that has passed, so that none starves.
    func due(_ items: [Item], at now: Int64) -> [Item] {
        items.map { item in
            // A time in the future comes from a clock that was set back, and must not postpone the check.
            let age = abs(Double(now) - Double(item.verified))
            return (item: item, lateness: age / Double(item.hasReaders ? readIntervalSeconds : intervalSeconds))
        }.filter { $0.lateness >= 1 }
            .sorted { ($0.lateness, $1.item.digest) > ($1.lateness, $0.item.digest) }.map(\.item)
    }
}
