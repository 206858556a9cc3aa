internal import ClusterModel
package import Interfaces
internal import OCI

/// The dashboard's view of one vertex of a build.
package struct StepTimeline: Sendable, Hashable {
    /// The type of a vertex's operation.
    package enum Kind: String, Sendable {
        /// A command in a container, which takes a slot.
        case run
        /// A file, merge or diff operation.
        case files
        /// An image from a registry.
        case image
        /// Any other source.
        case source
        /// Not an operation of the graph: an export or a message.
        case other
    }

    /// The current or final state of a vertex.
    package enum State: String, Sendable {
        /// Waiting for its inputs, or not needed.
        case pending
        case queued, running
        /// Running for another build.
        case following
        case ran, loaded, shared, failed, cancelled
        /// A cache hit on the coordinator, or on another node.
        case here, peer
        /// A later step was a cache hit, so this one was not looked up.
        case cached
    }

    /// The number of hex digits that identify a step or its cache key.
    package static let digits = 12
    /// The maximum number of inputs and of candidates in a line.
    private static let listMax = 64
    private static let errorBytesMax = 2_000

    package var progress: VertexProgress
    package var kind: Kind
    package var report: BuildReport.Vertex?
    package var activity: StepActivity

    package init(_ progress: VertexProgress, kind: Kind, report: BuildReport.Vertex?, activity: StepActivity) {
        self.progress = progress
        self.kind = kind
        self.report = report
        self.activity = activity
    }

    /// Returns the state from the perspective of the given build.
    package func state(in build: String) -> State {
        let isShared = activity.build.map { $0 != build } ?? false
        guard progress.completed != nil else {
            if isShared || activity.wait?.hasPrefix(StepActivity.followingWait) == true { return .following }
            if activity.queued != nil { return activity.ran == nil ? .queued : .running }
            return progress.started == nil ? .pending : .running
        }
        guard progress.error.isEmpty else { return progress.error == "context canceled" ? .cancelled : .failed }
        switch report?.outcome {
        case .executed: return isShared ? .shared : .ran
        case .loaded: return .loaded
        case .merged: return .shared
        // The report has this outcome until it is updated, shortly after the step ends.
        case .cachedLocal, .failed, .unfinished: return progress.isCached ? .here : .ran
        case .cachedPeer: return .peer
        case .cached, nil: return progress.isCached ? .cached : .ran
        }
    }

    /// Returns the key of the step's line.
    package func key(in build: String) -> String { "s/\(Self.short(progress.digest))/\(build)" }

    /// Returns the step's line.
    ///
    /// `index` is its position among the build's steps.
    package func line(in build: String, index: Int) -> ItemLine {
        var line = ItemLine(key(in: build))
        line.add("place", number: Int64(index))
        line.add("name", progress.name)
        line.add("kind", kind.rawValue)
        line.add("state", state(in: build).rawValue)
        line.add("inputs", texts: progress.inputs.prefix(Self.listMax).map(Self.short))
        line.add("queued", time: activity.queued)
        line.add("start", time: activity.queued == nil ? progress.started : activity.ran)
        line.add("end", time: progress.completed)
        line.add("wait", progress.completed == nil ? activity.wait : nil)
        line.add("expected", seconds: activity.expectedSeconds)
        line.add("with", activity.build == build ? nil : activity.build)
        line.add("key", activity.key.map(Self.short))
        line.add("error", progress.error, bytesMax: Self.errorBytesMax)
        line.add("digest", progress.completed == nil ? nil : "\(progress.digest)")
        guard let report else { return line }
        line.add("node", report.node)
        line.add("attempts", count: report.attempts > 1 ? report.attempts : 0)
        line.add("pulled", count: Int(clamping: report.moved.pulled))
        line.add("registry", count: Int(clamping: report.moved.registry))
        line.add("cpu", seconds: report.usage?.cpuSeconds)
        line.add("memory", count: Int(report.usage?.peakBytes ?? 0))
        line.add("short", texts: report.usage?.shortages ?? [])
        line.add("candidates", objects: report.candidates.prefix(Self.listMax).map(Self.object))
        return line
    }

    private static func object(_ candidate: BuildReport.Candidate) -> ItemLine {
        var object = ItemLine("")
        object.add("node", candidate.node)
        object.add("delay", seconds: candidate.queueDelaySeconds)
        object.add("bytes", number: candidate.bytesToPull)
        object.add("score", seconds: candidate.scoreSeconds)
        return object
    }

    private static func short(_ digest: Digest) -> String { String(digest.hex.prefix(digits)) }
}
