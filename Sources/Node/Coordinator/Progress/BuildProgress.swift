internal import Admission
internal import CacheMiss
internal import ClusterModel
internal import DashboardModel
internal import Exporters
internal import Foundation
internal import GoFormats
internal import Interfaces
internal import LLB
internal import OCI
internal import Solver
internal import Synchronization
internal import Tasks
internal import Telemetry

/// The state of a build's vertices, for clients and reports.
package final class BuildProgress: Sendable {
    private struct State {
        var vertices: [Digest: VertexProgress] = [:]
        var order: [Digest] = []
        var reports: [Digest: BuildReport.Vertex] = [:]
        var exportMoved = TransferredBytes()
        var notes = TimelineNotes()
        /// The warnings of exports, which repeat for each platform and each attempt.
        var exportWarnings: Set<String> = []
        /// The dashboard URL, until it is shown.
        var link: String?

        /// The step that ended last, the input that it waited for longest, and so on.
        var criticalPath: Set<Digest> {
            func last(of digests: some Sequence<Digest>) -> VertexProgress? {
                digests.lazy.compactMap { self.vertices[$0] }.filter { $0.started != nil && !$0.isCached }
                    .max { $0.completed ?? .max < $1.completed ?? .max }
            }
            guard let end = last(of: reports.keys) else { return [] }
            return Set(sequence(first: end) { last(of: $0.inputs) }.map(\.digest))
        }
    }

    private static let linkPrefix = "[live] "

    let log: EventLog
    let started = UnixTime.now()
    private let state = Mutex(State())

    init(logShare: Share = .unlimited) { log = EventLog(share: logShare) }

    /// Announces the vertices of a graph, each only once.
    func announce(_ graph: DefinitionGraph) {
        for vertex in graph.vertices {
            var progress = VertexProgress(
                digest: vertex.digest, inputs: vertex.inputs.map(\.vertex), name: vertex.name)
            if vertex.metadata.hasProgressGroup { progress.progressGroup = vertex.metadata.progressGroup }
            let isNew = state.withLock { state in
                guard state.vertices[vertex.digest] == nil else { return false }
                state.vertices[vertex.digest] = progress
                state.order.append(vertex.digest)
                state.notes.record(vertex)
                return true
            }
            if isNew { log.append(.vertex(progress)) }
        }
    }

    /// Runs `body` and shows it as a vertex that is not an LLB operation, such as an export.
    func around<T: Sendable>(_ name: String, _ body: (Digest) async throws -> T) async throws -> T {
        let digest = Digest.of(Array("\(name)\(started)\(UUID().uuidString)".utf8))
        begin(digest, named: name)
        do {
            let value = try await Span.around(name, ["vertex": "\(digest)"]) { try await body(digest) }
            complete(digest, isCached: false)
            return value
        } catch {
            complete(digest, isCached: false, error: "\(error)")
            throw error
        }
    }

    /// Shows a warning in a vertex of its own.
    func warn(_ name: String, _ text: String) {
        let digest = Digest.of(Array("\(name)\(started)".utf8))
        begin(digest, named: name)
        log.append(.warning(BuildWarning(vertex: digest, short: text)))
        complete(digest, isCached: false)
    }

    /// Adds and starts a vertex that is not an LLB operation.
    private func begin(_ digest: Digest, named name: String) {
        state.withLock { state in
            state.vertices[digest] = VertexProgress(digest: digest, inputs: [], name: name)
            state.order.append(digest)
        }
        begin(digest)
    }

    /// Stores the URL of the build's dashboard page for `showLink`.
    func keep(link: String) { state.withLock { $0.link = link } }

    /// Shows the dashboard URL once, as a vertex, which is the only kind of line that all clients print in order.
    ///
    /// Only frontend builds show it: a client that builds its own graph expects no other vertices.
    func showLink() async {
        guard let link = state.withLock({ $0.link.take() }) else { return }
        try? await around(Self.linkPrefix + link) { _ in }
    }

    func begin(_ digest: Digest, at time: Int64 = UnixTime.now()) {
        change(digest) {
            guard $0.started == nil || $0.completed != nil else { return false }
            $0.started = time
            $0.completed = nil
            $0.isCached = false
            $0.error = ""
            return true
        }
    }

    func complete(_ digest: Digest, isCached: Bool, error: String = "") {
        change(digest) {
            guard $0.completed == nil || !error.isEmpty else { return false }
            let now = UnixTime.now()
            $0.started = $0.started ?? now
            $0.completed = now
            $0.isCached = isCached
            $0.error = error
            return true
        }
    }

    /// Shows which node runs a vertex.
    func place(_ digest: Digest, on node: String) {
        change(digest) {
            guard $0.node != node else { return false }
            $0.node = node
            return true
        }
    }

    /// Marks the vertices that are still running as cancelled.
    func closeOpenVertices() {
        let open = state.withLock { state in
            state.order.filter { state.vertices[$0]?.started != nil && state.vertices[$0]?.completed == nil }
        }
        for digest in open { complete(digest, isCached: false, error: BuildError.cancelledMessage) }
    }

    private func change(_ digest: Digest, _ body: (inout VertexProgress) -> Bool) {
        let changed: VertexProgress? = state.withLock { state in
            guard var progress = state.vertices[digest], body(&progress) else { return nil }
            state.vertices[digest] = progress
            return progress
        }
        if let changed { log.append(.vertex(changed)) }
    }

    func status(of digest: Digest, _ status: ProgressStatus) {
        if let text = status.warning {
            guard state.withLock({ $0.exportWarnings.insert(text).inserted }) else { return }
            log.append(.warning(BuildWarning(vertex: digest, short: text)))
            return
        }
        let now = UnixTime.now()
        log.append(.status(VertexStatus(status, vertex: digest, started: now, at: now)))
    }

    /// Returns the callback that shows progress within a vertex.
    func reporter(for digest: Digest) -> OperationContext.Progress { { self.status(of: digest, $0) } }

    // MARK: Reports

    func report(_ vertex: BuildReport.Vertex, for digest: Digest) {
        state.withLock { $0.reports[digest] = vertex }
    }

    /// The names of the steps that have started and not ended, the oldest first.
    var runningSteps: [String] {
        let open: [VertexProgress] = state.withLock {
            $0.vertices.values.filter { $0.started != nil && $0.completed == nil }
        }
        return open.sorted { $0.started ?? 0 < $1.started ?? 0 }.map(\.name)
    }

    /// The outcome of a vertex, and its node.
    func outcome(of digest: Digest) -> (StepRecord.Outcome, String) {
        let (vertex, report) = state.withLock { ($0.vertices[digest], $0.reports[digest]) }
        let node = report?.node ?? ""
        guard let vertex, vertex.completed != nil, !vertex.error.hasSuffix(BuildError.cancelledMessage) else {
            return (.unfinished, node)
        }
        guard vertex.error.isEmpty else { return (.failed, node) }
        guard !vertex.isCached else { return (.cached, node) }
        return (report?.outcome == .loaded ? .read : report?.outcome == .merged ? .shared : .ran, node)
    }

    /// The usage of the steps that ran, with the time of their end.
    var usages: [Digest: (usage: StepUsage, ended: Int64)] {
        state.withLock { state in
            state.reports.reduce(into: [:]) { usages, report in
                guard let usage = report.value.usage, let ended = state.vertices[report.key]?.completed else { return }
                usages[report.key] = (usage, ended)
            }
        }
    }

    func addExport(_ moved: TransferredBytes) { state.withLock { $0.exportMoved = $0.exportMoved + moved } }

    /// `name` maps node ids to names.
    func report(reference: String, coordinator: String, name: (PeerID) -> String) -> BuildReport {
        var report = state.withLock { state in
            let (end, path): (Int64, Set<Digest>) = (state.notes.ended ?? UnixTime.now(), state.criticalPath)
            let vertices = state.order.compactMap { digest -> BuildReport.Vertex? in
                // The solver reports an outcome only with a result.
                var report = state.reports[digest]
                if let error = state.vertices[digest]?.error, !error.isEmpty {
                    report?.outcome = error.hasSuffix(BuildError.cancelledMessage) ? .unfinished : .failed
                } else if state.vertices[digest]?.completed == nil, state.notes.activities[digest]?.queued != nil {
                    report?.outcome = .unfinished
                } else if let vertex = state.vertices[digest], vertex.isCached, report?.outcome.isCached != true {
                    // Progress output and the dashboard count every step before a cache hit as cached.
                    report = BuildReport.Vertex(digest: "\(digest)", name: vertex.name, node: "", outcome: .cached)
                }
                if report?.outcome == .unfinished || report?.outcome == .failed,
                    let ran = state.notes.activities[digest]?.ran
                {
                    report?.seconds = Double(max(0, (state.vertices[digest]?.completed ?? end) - ran)) / 1e9
                }
                report?.layers = state.notes.layers.byVertex[digest] ?? []
                report?.isOnCriticalPath = path.contains(digest)
                return report
            }
            var report = BuildReport(reference: reference, coordinator: coordinator, vertices: vertices)
            report.exportMoved = state.exportMoved
            report.seconds = Double(max(0, end - started)) / 1e9
            report.exportSeconds = state.notes.exportSeconds
            report.images = state.notes.images.mapValues {
                state.notes.layers.layers(of: $0.chain, holders: $0.holders)
            }
            report.hasFailed = state.notes.failure != nil
            return report
        }
        for holder in report.moved.served.keys { report.servers[holder] = holder.name(name) }
        return report
    }

    func updateTimeline(_ body: (inout TimelineNotes) -> Void) { state.withLock { body(&$0.notes) } }

    /// Returns the dashboard's timeline; `summary` has the data from the request.
    func timeline(_ summary: BuildTimeline.Summary) -> BuildTimeline {
        var timeline = BuildTimeline(summary, steps: [])
        state.withLock { state in
            timeline.summary.ended = state.notes.ended
            timeline.summary.error = state.notes.failure
            for digest in state.order {
                guard let vertex = state.vertices[digest] else { continue }
                timeline.summary.total += 1
                if vertex.completed != nil { timeline.summary.completed += 1 }
                if vertex.isCached { timeline.summary.cached += 1 }
                guard timeline.steps.count < BuildTimeline.stepsMax else { continue }
                var activity = state.notes.activities[digest] ?? StepActivity()
                if activity.build != nil, !summary.scope.contains(activity.scope) { activity.build = "" }
                timeline.steps.append(
                    StepTimeline(
                        vertex, kind: state.notes.kinds[digest] ?? .other, report: state.reports[digest],
                        activity: activity))
            }
        }
        return timeline
    }

    func view(reference: String, coordinator: String) -> BuildView {
        var view = BuildView()
        view.ref = reference
        view.coordinator = coordinator
        view.started = Timestamp(seconds: started / 1_000_000_000).rfc3339
        state.withLock { state in
            for vertex in state.vertices.values {
                view.vertices += 1
                if vertex.completed != nil {
                    view.completed += 1
                    if vertex.isCached { view.cached += 1 }
                } else if vertex.started != nil {
                    view.running += 1
                }
            }
        }
        return view
    }
}
