internal import Admission
internal import Cluster
internal import ClusterModel
package import DashboardModel
package import Interfaces
internal import Synchronization
internal import Tasks

/// The dashboard lines about this node: its builds, transfers and disk.
///
/// The lines exist only while there are subscribers. It samples the builds' state, so builds never wait for it.
final class LocalItems: Sendable {
    /// The interval at which builds are sampled.
    static let sampleInterval = Duration.milliseconds(250)
    /// The number of build samples per sample of disk and health.
    private static let samplesPerSnapshot = 4
    /// The maximum number of subscribed nodes.
    private static let subscribersMax = 256

    /// The first byte of a message of a `watch` stream, which is followed by lines.
    enum Message {
        static let more: UInt8 = 0
        /// The first part of a snapshot, which replaces all earlier lines.
        static let snapshotStart: UInt8 = 1
        static let snapshotEnd: UInt8 = 2
    }

    let node: any DashboardSource
    private let builds: DashboardBuilds
    private let watchers = ResourcePool(of: "nodes that watch it", capacity: LocalItems.subscribersMax)
    private let subscribers: SubscriberCount
    private let tables = Mutex<(count: UInt64, current: ItemTable?)>((0, nil))

    init(node: any DashboardSource, builds: DashboardBuilds, jobs: TaskRegistry) {
        self.node = node
        self.builds = builds
        subscribers = SubscriberCount(jobs: jobs)
    }

    /// Writes all lines and then their changes as messages of a `watch` stream, until the task is cancelled.
    func watch(_ write: ([UInt8]) async throws -> Void) async throws {
        try await subscribers.during(watchers.share(of: .root)) {
            var cursor: ItemTable.Cursor?
            while true {
                let changes = tables.withLock { tables in
                    defer { cursor = tables.current?.cursor }
                    return tables.current?.changes(since: cursor)
                }
                let isSnapshot = changes?.isReset ?? false
                var kind = isSnapshot ? Message.snapshotStart : Message.more
                try await changes?.write { try await write([exchange(&kind, with: Message.more)] + $0) }
                if isSnapshot { try await write([Message.snapshotEnd]) }
                try await Task.sleep(for: cursor == nil ? Self.sampleInterval / 10 : Self.sampleInterval)
            }
        } work: { [self] in
            await sample()
        }
    }

    private func sample() async {
        defer { tables.withLock { $0.current = nil } }
        var (timelines, pulls, samples) = (TimelineTracker(), [RecentPulls.Pull](), 0)
        while subscribers.hasSubscribers {
            defer { samples += 1 }
            let health = samples.isMultiple(of: Self.samplesPerSnapshot) ? await node.healthLine() : nil
            // Read the running builds first. A build that ends meanwhile is then in both lists, never in neither.
            let running = node.timelines
            let (all, recent) = (running + builds.finished, node.pulls.pulls)
            tables.withLock { tables in
                tables.count += 1
                var table = tables.current.take() ?? ItemTable(number: tables.count)
                if let health { table.set(health.bytes, for: health.key) }
                if recent != pulls { show(recent, after: exchange(&pulls, with: recent), in: &table) }
                timelines.show(all, in: &table)
                tables.current = table
            }
            try? await Task.sleep(for: Self.sampleInterval)
        }
    }

    private func show(_ pulls: [RecentPulls.Pull], after old: [RecentPulls.Pull], in table: inout ItemTable) {
        for pull in old where pull.number < pulls.first?.number ?? .max { table.remove("t/\(pull.number)") }
        for pull in pulls where !old.contains(pull) {
            var line = ItemLine("t/\(pull.number)")
            line.add("from", "\(pull.holder)")
            line.add("start", time: pull.started)
            line.add("end", time: pull.ended)
            line.add("bytes", number: pull.bytes)
            table.set(line.bytes, for: line.key)
        }
    }
}

/// The state of a node that the dashboard reads.
package protocol DashboardSource: Sendable {
    /// The running builds that the node coordinates.
    var timelines: [BuildTimeline] { get }
    /// The recent transfers from other nodes.
    var pulls: RecentPulls { get }
    /// Samples the node's disk, drain and warnings, as the line with the key `n`.
    func healthLine() async -> ItemLine
    /// All members as the node sees them.
    func members() async -> [MemberView]
}
