internal import ClusterModel
internal import DashboardModel
internal import OCI
internal import Interfaces
internal import Synchronization

/// What a vertex has shown so far, told to every build that waits for it, whenever it comes.
///
/// Builds are told under the lock, so that each hears one order. What they do with it takes other locks, none of which is
/// held by anybody who comes here.
final class ProgressBroadcaster: Sendable {
    private struct State {
        var builds: [BuildProgress] = []
        /// Feeds of equal vertices, which show the same.
        ///
        /// They relay nothing back: no circle of locks.
        var relays: [ProgressBroadcaster] = []
        var started: Int64?
        /// The node that clients are told of; empty for none.
        var node = ""
        /// The latest word on each thing inside the vertex.
        var statuses: [VertexStatus] = []
        /// Bounded by what a step's output may be.
        var logs: [VertexLog] = []
        var end: (isCached: Bool, error: String)?
        var report: BuildReport.Vertex
        var hasReport = false
        var activity = StepActivity()
    }

    let digest: Digest
    private let state: Mutex<State>

    init(digest: Digest, name: String) {
        self.digest = digest
        state = Mutex(
            State(report: BuildReport.Vertex(digest: "\(digest)", name: name, node: "", outcome: .cachedLocal)))
    }

    /// Shows a build everything so far, and what is to come.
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
                // It is the one that came first that had it run.
                if report.outcome == .executed, state.end != nil { report.outcome = .merged }
                build.report(report, for: digest)
            }
            if let end = state.end { build.complete(digest, isCached: end.isCached, error: end.error) }
        }
    }

    /// Shows in another vertex's feed what this one has shown and will.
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
            // A vertex that runs once more, elsewhere, begins anew.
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
            // Those that followed it have an end of their own, and may be the ones that are followed next.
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

    /// Shows progress of one thing inside the vertex; the vertex has begun then, whatever it waits for.
    func status(_ update: ProgressStatus) {
        begin()
        let id = update.id
        // Waits count nothing.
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

    func updateReport(_ body: (inout BuildReport.Vertex) -> Void) {
        state.withLock { state in
            body(&state.report)
            state.hasReport = true
            for build in state.builds { build.report(state.report, for: digest) }
        }
    }
}
