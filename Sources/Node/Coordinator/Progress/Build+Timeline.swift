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
        (summary.scope, summary.client) = (request.identity.scope, request.identity.client)
        summary.coordinator = node.dialer.name(of: node.dialer.selfID)
        return progress.timeline(summary)
    }

    var isShown: Bool { request.listing.isListed && HistoryEntry.isReference(request.reference) }

    var timelineText: [UInt8]? { timeline?.text }

    /// Copies the solver's data into the timeline, before the solver forgets the build.
    func closeTimeline(failure: String?) async {
        guard isShown else { return }
        let outcomes = await node.solver.outcomes(for: id)
        let hasImports = !imports.isEmpty
        progress.updateTimeline { notes in
            var (blobs, others) = ([Digest: Int64](), Set<Digest>())
            for (digest, outcome) in outcomes {
                if notes.activities[digest]?.key == nil {
                    notes.activities[digest, default: .init()].key = outcome.key?.digest
                }
                // A cache hit skips its image, whose blobs are then known only as the lowest layers of results. Those
                // cannot be told from the blobs of a remote cache.
                guard !hasImports || notes.kinds[digest] == .image else { continue }
                for blob in outcome.result?.outputs.flatMap({ $0?.layers.compactMap(\.blob) ?? [] }) ?? [] {
                    blobs[blob.digest] = max(0, blob.size)
                    if notes.kinds[digest] == .source { others.insert(blob.digest) }
                }
            }
            // A build without commands may need no layer of its images, and one that failed may not have come to them.
            if failure == nil, notes.kinds.values.contains(.image), notes.kinds.values.contains(.run) {
                notes.imageBlobs = blobs.filter { !others.contains($0.key) }
            }
            (notes.ended, notes.failure) = (UnixTime.now(), failure)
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
    /// The sizes of the blobs of the base images that the build needed.
    var imageBlobs: [Digest: Int64] = [:]

    mutating func record(_ vertex: Vertex) {
        kinds[vertex.digest] =
            switch vertex.operation.op {
            case .exec: .run
            case .source(let source): source.imageName != nil ? .image : .source
            default: .files
            }
    }
}
