package import ClusterModel

/// A node's most recent transfers from other nodes, which the dashboard draws as arrows.
package struct RecentPulls: Sendable {
    /// The number of pulls that are kept.
    ///
    /// The oldest is dropped first.
    package static let pullsMax = 64
    /// Bytes from a holder that arrive within one second (in nanoseconds) of its previous ones belong to the same pull.
    private static let gapMax: Int64 = 1_000_000_000

    /// An uninterrupted transfer from one holder.
    package struct Pull: Sendable, Hashable {
        /// The sequence number among the node's pulls.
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

    /// Records bytes that arrived at `time`, in nanoseconds since 1970.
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
