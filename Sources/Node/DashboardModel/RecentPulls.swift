package import ClusterModel

/// The last bytes that came to a node from others: the arrows of the live page.
package struct RecentPulls: Sendable {
    /// Pulls that are kept; the oldest goes first.
    package static let pullsMax = 64
    /// Bytes of a holder that come within a second of its last ones, in nanoseconds, belong to the same pull.
    private static let gapMax: Int64 = 1_000_000_000

    /// Bytes of one holder without a pause.
    package struct Pull: Sendable, Hashable {
        /// Counts the node's pulls.
        package let number: Int
        package let holder: PeerID
        /// Nanoseconds since 1970.
        package let started: Int64
        package var ended: Int64
        package var bytes: Int64
    }

    /// The oldest first.
    package private(set) var pulls: [Pull] = []

    package init() {}

    /// Notes bytes that have come at `time`, in nanoseconds since 1970.
    package mutating func add(_ bytes: Int64, from holder: PeerID, at time: Int64) {
        guard bytes > 0 else { return }
        if let index = pulls.lastIndex(where: { $0.holder == holder }), time - pulls[index].ended < Self.gapMax {
            pulls[index].ended = time
            pulls[index].bytes &+= bytes
            return
        }
        let number = (pulls.last?.number ?? 0) + 1
        pulls.append(Pull(number: number, holder: holder, started: time, ended: time, bytes: bytes))
        if pulls.count > Self.pullsMax { pulls.removeFirst() }
    }
}
