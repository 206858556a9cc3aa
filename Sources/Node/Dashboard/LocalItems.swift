internal import ClusterModel
internal import DashboardModel
internal import Cluster
internal import Interfaces
internal import Synchronization

/// The lines that a node has to tell of itself: its builds, its pulls, its disk, its savings.
///
/// Nothing is written while nobody looks. Builds never wait for it: it reads their state, and they do not know of it.
final class LocalItems: Sendable {
    /// Between two looks at the builds.
    static let sampleInterval = Duration.milliseconds(250)
    /// Looks at the builds for one at disk and health.
    private static let samplesPerSnapshot = 4
    /// Nodes at which somebody looks at the same time.
    private static let subscribersMax = 256
    /// Builds that are over stay in the lanes for ten minutes, in nanoseconds, unless there are more than these.
    private static let finishedBuildTTL: Int64 = 600_000_000_000
    private static let endedMax = (builds: 64, steps: 2_000)

    let source = Promise<@Sendable () -> (any DashboardSource)?>()
    private let savings: SavingsStore
    private let subscribers: SubscriberCount
    private let ended = Mutex<[BuildTimeline]>([])
    private let tables = Mutex<(count: UInt64, current: ItemTable?)>((0, nil))

    init(savings: SavingsStore, jobs: TaskRegistry) {
        self.savings = savings
        subscribers = SubscriberCount(limit: Self.subscribersMax, jobs: jobs)
    }

    /// The node, once it is there as a whole.
    var node: (any DashboardSource)? { (try? source.outcome?.get())?() }

    /// Keeps the last story of a build for the lanes.
    func keep(_ timeline: BuildTimeline) {
        ended.withLock { ended in
            ended.append(timeline)
            var steps = ended.reduce(0) { $0 + $1.steps.count }
            while ended.count > Self.endedMax.builds || (steps > Self.endedMax.steps && ended.count > 1) {
                steps -= ended.removeFirst().steps.count
            }
        }
    }

    /// Forgets builds that have been over for long.
    func expire() {
        let oldest = UnixTime.now() - Self.finishedBuildTTL
        ended.withLock { $0 = $0.filter { $0.summary.ended ?? 0 >= oldest } }
    }

    /// Gives `write` all lines and then their changes, in the messages of `LiveRequest.watch`, until the task is cancelled.
    func watch(_ write: ([UInt8]) async throws -> Void) async throws {
        try await subscribers.during {
            var cursor: ItemTable.Cursor?
            while true {
                let changes = tables.withLock { tables in
                    defer { cursor = tables.current?.cursor }
                    return tables.current?.changes(since: cursor)
                }
                var isFirst = changes?.isReset ?? false
                try await changes?.write { try await write([exchange(&isFirst, with: false) ? 1 : 0] + $0) }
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
            if let node {
                let lines = samples.isMultiple(of: Self.samplesPerSnapshot) ? [await node.snapshot().line, savings.line] : []
                // A build that ends meanwhile is in both, never in neither.
                let running = node.timelines
                let (all, recent) = (running + ended.withLock { $0.reversed() }, node.pulls.pulls)
                tables.withLock { tables in
                    tables.count += 1
                    var table = tables.current.take() ?? ItemTable(number: tables.count)
                    for line in lines { table.set(line.bytes, for: line.key) }
                    if recent != pulls { show(recent, after: exchange(&pulls, with: recent), in: &table) }
                    timelines.show(all, in: &table)
                    tables.current = table
                }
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
