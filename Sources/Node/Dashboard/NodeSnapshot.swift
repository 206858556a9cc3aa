package import DashboardModel
package import Interfaces

/// A node's disk and health at one moment.
package struct NodeSnapshot: Sendable {
    /// The bytes of the root directory's file system, or nil if they cannot be read.
    package var disk: (free: Int64, total: Int64)?
    /// The total size of the node's layers.
    package var cacheBytes: Int64 = 0
    /// The last progress message of the node's drain, while it is out of service.
    package var drain: String?
    /// Warnings for the operator.
    package var warnings: [String] = []

    package init() {}

    /// Free space is rounded to this, so that a busy disk does not change the line constantly.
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

/// The state of a node that the dashboard reads.
package protocol DashboardSource: AnyObject, Sendable {
    /// The running builds that the node coordinates.
    var timelines: [BuildTimeline] { get }
    /// The recent transfers from other nodes.
    var pulls: RecentPulls { get }
    /// Samples the node's disk and health.
    func snapshot() async -> NodeSnapshot
    /// All members as the node sees them.
    func members() async -> [MemberView]
}
