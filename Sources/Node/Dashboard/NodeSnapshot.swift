package import DashboardModel
package import Interfaces

/// A node at one moment, beside its builds.
package struct NodeSnapshot: Sendable {
    /// Bytes of the file system of its root directory; nil when that does not answer.
    package var disk: (free: Int64, total: Int64)?
    /// Bytes of its layers.
    package var cacheBytes: Int64 = 0
    /// The last words of its drain, while it is out of service.
    package var drain: String?
    /// Things that an operator should look at.
    package var warnings: [String] = []

    package init() {}

    /// Sizes are told in steps of this, so that a busy disk does not change the line all the time.
    private static let sizeStep: Int64 = 1 << 20
    private static let warningsMax = 8

    var line: ItemLine {
        var line = ItemLine("n")
        line.add("free", number: disk.map { $0.free / Self.sizeStep * Self.sizeStep })
        line.add("disk", number: disk?.total)
        line.add("cache", number: cacheBytes)
        line.add("drain", drain)
        line.add("warnings", texts: Array(warnings.prefix(Self.warningsMax)))
        return line
    }
}

/// The parts of its node that the live page reads.
package protocol DashboardSource: AnyObject, Sendable {
    /// The builds that the node leads now.
    var timelines: [BuildTimeline] { get }
    /// The bytes that came from other nodes lately.
    var pulls: RecentPulls { get }
    /// Its disk and health.
    func snapshot() async -> NodeSnapshot
    /// All members as the node sees them.
    func members() async -> [MemberView]
}
