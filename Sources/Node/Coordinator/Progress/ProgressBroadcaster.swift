internal import ClusterModel
internal import DashboardModel
internal import Interfaces
internal import OCI
internal import Synchronization
internal import Tasks

/// Broadcasts a vertex's progress to every build that waits for it, and replays it to builds that join later.
///
/// Builds are notified under the lock, so that all see the same order. They take other locks then, none of which a
/// caller may hold.
final class ProgressBroadcaster: Sendable {
    private struct State {
        var builds: [BuildProgress] = []
        /// The broadcasters of equivalent vertices, which mirror this one.
        ///
        /// They never relay back, so locks cannot form a cycle.
        var relays: [ProgressBroadcaster] = []
        var started: Int64?
        /// The node name shown to clients; empty for none.
        var node = ""
        /// The latest status of each item in the vertex.
        var statuses: [VertexStatus] = []
        /// Bounded by the step's output limit.
        var logs: [VertexLog] = []
        var end: (isCached: Bool, error: String)?
        var report: BuildReport.Vertex
        var hasReport = false
        var activity = StepActivity()
    }

    private static let lineBytesMax: Int = 300

    let digest: Digest
    private let state: Mutex<State>

    init(digest: Digest, name: String) {
        self.digest = digest
        state = Mutex(
            State(report: BuildReport.Vertex(digest: "\(digest)", name: name, node: "", outcome: .cachedLocal)))
    }

    /// Replays the progress to a build and subscribes it.
    func join(_ build: BuildProgress) {
        state.withLock { state in
            guard !state.builds.contains(where: { $0 === build }) else { return }
            state.builds.append(build)
            build.updateTimeline { [activity = state.activity] in $0.activities[digest] = activity }
            build.place(digest, on: state.node)
            if let started = state.started { build.begin(digest, at: started) }
            for status in state.statuses { build.log.append(.status(status)) }
            for log in state.logs { build.log.append(.log(log)) }
            if state.hasReport {
                var report = state.report
                // The vertex ran for an earlier build.
                if report.outcome == .executed, state.end != nil { report.outcome = .merged }
                build.report(report, for: digest)
            }
            if let end = state.end { build.complete(digest, isCached: end.isCached, error: end.error) }
        }
    }

    /// Replays the progress to another vertex's broadcaster and subscribes it.
    func relay(to other: ProgressBroadcaster) {
        state.withLock { state in
            state.relays.append(other)
            other.updateActivity { [activity = state.activity] in $0 = activity }
            other.place(on: state.node)
            if state.started != nil { other.begin() }
            for status in state.statuses {
                other.status(
                    ProgressStatus(
                        status.id, action: status.name, current: status.current, total: status.total,
                        isDone: status.completed != nil))
            }
            for log in state.logs { other.log(log.stream, log.bytes) }
        }
    }

    func leave(_ build: BuildProgress) {
        state.withLock { state in state.builds.removeAll { $0 === build } }
    }

    /// Shows which node runs the vertex.
    func place(on node: String) {
        state.withLock { state in
            state.node = node
            for build in state.builds { build.place(digest, on: node) }
            for relay in state.relays { relay.place(on: node) }
        }
    }

    func begin() {
        state.withLock { state in
            // A vertex that is retried elsewhere starts again.
            guard state.started == nil || state.end != nil else { return }
            let now = UnixTime.now()
            state.started = now
            state.end = nil
            for build in state.builds { build.begin(digest, at: now) }
            for relay in state.relays { relay.begin() }
        }
    }

    func complete(isCached: Bool, error: String = "") {
        state.withLock { state in
            guard state.end == nil || !error.isEmpty else { return }
            state.end = (isCached, error)
            // The followers complete on their own, and this vertex may follow one of them next.
            state.relays = []
            for build in state.builds { build.complete(digest, isCached: isCached, error: error) }
        }
    }

    func log(_ stream: Int, _ bytes: [UInt8]) {
        let log = VertexLog(vertex: digest, timestamp: UnixTime.now(), stream: stream, bytes: bytes)
        state.withLock { state in
            state.logs.append(log)
            for build in state.builds { build.log.append(.log(log)) }
            for relay in state.relays { relay.log(stream, bytes) }
        }
    }

    /// Updates one item within the vertex, and marks the vertex as started.
    func status(_ update: ProgressStatus) {
        begin()
        let id = update.id
        // A status without counters is a wait.
        if update.action.isEmpty, update.current == 0, update.total == 0 {
            updateActivity { $0.wait = update.isDone ? ($0.wait == id ? nil : $0.wait) : id }
        }
        let now = UnixTime.now()
        state.withLock { state in
            let index = state.statuses.firstIndex { $0.id == id }
            let started = index.flatMap { state.statuses[$0].completed == nil ? state.statuses[$0].started : nil }
            let status = VertexStatus(update, vertex: digest, started: started ?? now, at: now)
            if let index { state.statuses[index] = status } else { state.statuses.append(status) }
            for build in state.builds { build.log.append(.status(status)) }
            for relay in state.relays { relay.status(update) }
        }
    }

    func updateActivity(_ body: (inout StepActivity) -> Void) {
        state.withLock { state in
            body(&state.activity)
            let activity = state.activity
            for build in state.builds { build.updateTimeline { $0.activities[digest] = activity } }
            for relay in state.relays { relay.updateActivity { $0 = activity } }
        }
    }

    /// Shows the state of a container that is running, with the last line of its output.
    func sampled(_ usage: StepUsage) {
        let (logs, started): ([VertexLog], Int64?) = state.withLock { (Array($0.logs.suffix(4)), $0.activity.ran) }
        let tail: [UInt8] = logs.flatMap { $0.bytes.suffix(Self.lineBytesMax) }
        let line: ArraySlice<UInt8>? = tail.split { $0 == UInt8(ascii: "\n") || $0 == UInt8(ascii: "\r") }.last
        let running: BuildReport.Running = BuildReport.Running(
            usage: usage, lastOutput: String(decoding: line?.prefix(Self.lineBytesMax) ?? [], as: UTF8.self),
            silentSeconds: (logs.last?.timestamp ?? started).map { Double(UnixTime.now() - $0) / 1e9 } ?? 0)
        updateReport { $0.running = running }
    }

    func updateReport(_ body: (inout BuildReport.Vertex) -> Void) {
        state.withLock { state in
            body(&state.report)
            state.hasReport = true
            for build in state.builds { build.report(state.report, for: digest) }
        }
    }
}
