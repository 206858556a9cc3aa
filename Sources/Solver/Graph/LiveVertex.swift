internal import CacheMap
internal import ClusterModel
internal import LLB
internal import OCI

/// A vertex of the live graph, with its solver state.
struct LiveVertex: Sendable {
    /// The progress of a vertex.
    ///
    /// A vertex only advances while its key or its result is wanted.
    enum State: Hashable, Sendable {
        /// Not started, or waiting for the keys of its inputs.
        case idle
        /// A source is being identified.
        case identifying
        case lookingUp(CacheKey)
        /// The blobs of a remote cache hit, or (nil) of an image, are being listed.
        case describing(CacheKey, RemoteCacheHit?)
        /// The definition key missed; waiting for the results of the inputs that count by content.
        case awaitingContent
        case digesting
        /// The canonical key is known, and the result is not wanted yet.
        case keyed
        /// The vertex must run; waiting for the results of its inputs.
        case awaitingInputs
        /// Waiting for the result of a running vertex with the same key.
        case awaitingDuplicate
        /// Being placed (nil) or running on a node.
        case running(on: PeerID?)
        case done
        case failed(VertexFailure)
    }

    /// A remote cache hit that was passed over because running the vertex seemed faster.
    enum Fallback: Hashable, Sendable {
        /// The hit is available and takes this long to fetch.
        case available(seconds: Double)
        /// The hit is being loaded, because the run failed or (nil) took longer than fetching.
        case loading(after: VertexFailure?)
    }

    let id: VertexID
    let vertex: Vertex
    let inputs: [LiveEdge]
    let dependencies: [InputDependency]
    let ignoresCache: Bool
    /// The scope of all its builds.
    let scope: CacheScope
    /// Whether it or an ancestor declares a secret or an SSH agent, or is a saved image that derives from one.
    var isSecret: Bool

    var state = State.idle
    /// The vertices that use an output of this one, in insertion order.
    var consumers: [VertexID] = []
    var builds: [BuildID] = []
    /// The vertices with the same key that wait for this one's result.
    var duplicates: [VertexID] = []
    var isKeyWanted = false
    var isResultWanted = false
    /// Whether the result is wanted only to start its branch early; it may turn out to be unneeded.
    var isSpeculative = false
    /// Whether a step or a request has needed the result's files, so that a lazy result is not enough.
    var isRead = false
    /// Whether a request or a descendant in the graph would need the result's files if no cache had its own result.
    var hasReader = false
    var definitionKey: CacheKey?
    /// The canonical key, from which the consumers' keys are derived.
    var key: CacheKey?
    var contentDigests: [Int: Digest] = [:]
    var result: VertexResult?
    /// While there is no result: the one with lazy layers, whose holders each have some of the other layers.
    var lazyResult: VertexResult?
    /// Whether the result is that of an ancestor scope's record.
    var isInherited = false
    /// While there is no result: the one on which other results were built, with the nodes that hold it as part of
    /// those.
    var inferredResult: VertexResult?
    /// While there is no result: the id of the run from which the cache hits of descendants derive.
    var assumedRun: Int64?
    /// The runs whose files determined the canonical key.
    var reads = Lineage()
    /// Whether it must run, because its record was built on another result of some key than the rest of its build.
    var mustRerun = false
    /// Whether an input's result has changed, so that only the content key may be looked up.
    var ignoresDefinitionKey = false
    /// Assigned when the vertex is first run.
    var segment: SegmentID?
    /// The nodes that were lost while they had the vertex, or refused it.
    var excluded: [PeerID] = []
    /// The reasons why nodes refused it.
    var refusals: [Refusal] = []
    /// Whether no node had all the step's devices, so that it runs without the optional ones.
    var skipsOptionalDevices = false
    /// The holders that failed to deliver the result.
    var failedHolders: [Holder] = []
    /// The number of results so far, and the version of each input that it last used.
    ///
    /// A late report of a lost input must not discard a newer result.
    var resultVersion = 0
    var inputVersions: [Int] = []
    /// The number of times that its holders failed to deliver the result.
    var resultsLost = 0
    /// The number of times that its cache mounts lacked writes that it depends on.
    var mountRepairs = 0
    /// Whether it runs despite a remote cache hit, because the hit lacked an output or would be slower.
    var ignoresRemoteCache = false
    /// The remote cache hit to fall back to if the run fails or is too slow.
    var fallback: Fallback?
    /// Whether its completion was reported to clients.
    var isReported = false
    /// Whether a build has requested its result and is still waiting.
    var isTarget = false
    /// The builds that received the result; they may read it until they end.
    var deliveredTo: [BuildID] = []
    /// The position in insertion order.
    let serial: Int

    // Memoized progress, so that the cost of an event does not depend on the number of inputs.

    /// The number of leading inputs whose keys are known.
    var inputsKeyed = 0
    var hasDemandedKeys = false
    /// The request count at which an ancestor last started the branches that descend from this vertex.
    var branchesStartedAt = 0
    /// An input that had no result at the last check.
    var inputAwaited: Int?

    var isWanted: Bool { isKeyWanted || isResultWanted }

    /// The further keys of its record: the definition key, unless that is canonical.
    var aliases: [CacheKey] { definitionKey.map { $0 == key ? [] : [$0] } ?? [] }

    /// The inferred result, if a node holds it and the vertex may use the cache.
    var recoverableResult: VertexResult? {
        ignoresCache || inferredResult?.holders.isEmpty != false ? nil : inferredResult
    }

    /// The vertex in its initial state, keeping its builds, its consumers and its history with nodes.
    var reset: LiveVertex {
        var fresh = LiveVertex(
            id: id, vertex: vertex, inputs: inputs, dependencies: dependencies, ignoresCache: ignoresCache,
            scope: scope, isSecret: isSecret, serial: serial)
        fresh.consumers = consumers
        fresh.builds = builds
        fresh.isTarget = isTarget
        fresh.segment = segment
        fresh.inherit(from: self)
        return fresh
    }

    /// Takes over what is known about a vertex, whatever its result.
    mutating func inherit(from other: LiveVertex) {
        excluded = other.excluded
        refusals = other.refusals
        failedHolders = other.failedHolders
        resultVersion = other.resultVersion
        resultsLost = other.resultsLost
        mountRepairs = other.mountRepairs
        ignoresRemoteCache = other.ignoresRemoteCache
        skipsOptionalDevices = other.skipsOptionalDevices
        isSecret = other.isSecret
        isRead = other.isRead
        hasReader = other.hasReader
        deliveredTo = other.deliveredTo.filter(builds.contains)
    }

    /// Withdraws a speculative demand, because a cache knows the vertex and may have the results of its consumers.
    ///
    /// The vertex is neither loaded nor run before one of those misses.
    mutating func postponeSpeculation() {
        guard isSpeculative else { return }
        isSpeculative = false
        isResultWanted = false
        isKeyWanted = true
    }

    var dependsOnContent: Bool { dependencies.contains { $0 != .definition } }

    /// Whether a node that lacks an optional device must refuse the step, because another node may have the device.
    var requiresOptionalDevices: Bool {
        guard !skipsOptionalDevices, case .exec(let exec) = vertex.operation.op else { return false }
        return exec.cdiDevices.contains(where: \.optional)
    }

    var isSource: Bool {
        if case .source = vertex.operation.op { true } else { false }
    }

    /// The inputs other than the primary one.
    var secondaryEdges: [LiveEdge] { inputs.filter { [primaryInput] in $0 != primaryInput } }

    /// The input on which the result is built: the root filesystem, or the base of a file op.
    var primaryInput: LiveEdge? { primaryIndex.map { inputs[$0] } }

    /// The index of `primaryInput`.
    var primaryIndex: Int? {
        let index: Int64? =
            switch vertex.operation.op {
            case .exec(let exec): exec.mounts.first { $0.dest == "/" }?.input
            case .file(let file): file.actions.first?.input
            case .merge(let merge): merge.inputs.first?.input
            case .diff(let diff): diff.upper.input
            case .passthrough(let passthrough): passthrough.outputs.first
            default: nil
            }
        guard let index, inputs.indices.contains(Int(index)) else { return nil }
        return Int(index)
    }
}
