internal import CacheMap
internal import Cluster
internal import ClusterModel
internal import DashboardModel
internal import Interfaces
internal import LLB
internal import OCI
internal import Solver
internal import Tasks

/// The build's timeline for the dashboard.
extension Build {
    /// Nil for clients' probes and for references that are invalid in the history.
    var timeline: BuildTimeline? {
        guard isShown else { return nil }
        var summary = BuildTimeline.Summary(
            reference: request.reference, name: BuildName.of(request), started: progress.started)
        summary.images = request.exporters.compactMap { $0.attributes["name"] }.joined(separator: ",")
        summary.scope = request.identity.scope
        summary.client = request.identity.client
        summary.coordinator = node.dialer.name(of: node.dialer.selfID)
        return progress.timeline(summary)
    }

    var isShown: Bool { request.listing.isListed && HistoryEntry.isReference(request.reference) }

    var timelineText: [UInt8]? { timeline?.text }

    var report: BuildReport {
        progress.report(
            reference: request.reference, coordinator: node.dialer.name(of: node.dialer.selfID),
            name: node.dialer.name(of:))
    }

    /// Copies the solver's data into the timeline, before the solver forgets the build.
    func closeTimeline(failure: String?) async {
        guard isShown else { return }
        let outcomes = await node.solver.outcomes(for: id)
        let ordered: [DefinitionGraph] = graphs.sorted { ($0.key.count, $0.key) < ($1.key.count, $1.key) }.map(\.value)
        var seen: Set<Digest> = []
        let vertices: [Vertex] = ordered.flatMap(\.vertices).filter { seen.insert($0.digest).inserted }
        let layers: StepLayers = StepLayers(of: vertices, results: outcomes.compactMapValues(\.result))
        progress.updateTimeline { notes in
            notes.layers = layers
            for (digest, outcome) in outcomes where notes.activities[digest]?.key == nil {
                notes.activities[digest, default: .init()].key = outcome.key?.digest
            }
            notes.ended = UnixTime.now()
            notes.failure = failure
        }
    }
}

/// The data that a build keeps only for its timeline.
struct TimelineNotes: Sendable {
    var kinds: [Digest: StepTimeline.Kind] = [:]
    var activities: [Digest: StepActivity] = [:]
    /// Nanoseconds since 1970.
    var ended: Int64?
    var failure: String?
    var layers: StepLayers = StepLayers()
    /// The exported images, by platform.
    var images: [String: Assignment.Input] = [:]
    var exportSeconds: Double = 0

    mutating func record(_ vertex: Vertex) {
        kinds[vertex.digest] =
            switch vertex.operation.op {
            case .exec: .run
            case .source(let source): source.imageName != nil ? .image : .source
            default: .files
            }
    }
}
