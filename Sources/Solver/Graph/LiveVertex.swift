internal import CacheMap
internal import ClusterModel
internal import LLB
internal import OCI

/// A vertex of the live graph with what is known of it so far.
struct LiveVertex: Sendable {
    /// How far the vertex has come.
    ///
    /// A vertex only moves when somebody wants its key or its result.
    enum State: Hashable, Sendable {
        /// Nothing is known, or the keys of inputs are awaited.
        case idle
        /// A source is being identified.
        case identifying
        case lookingUp(CacheKey)
        /// The definition key missed; results of inputs that count by content are awaited.
        case awaitingContent
        case digesting
        /// The canonical key is known and nobody has wanted more yet.
        case keyed
        /// It must run; results of inputs are awaited.
        case awaitingInputs
        /// An equal vertex runs, and its result will be this one's.
        case awaitingTwin
        /// It is with the placement or an executor; nil until it was placed.
        case running(on: PeerID?)
        case done
        case failed(VertexFailure)
    }

    /// A result of a cache that a run of the vertex was preferred to.
    enum Fallback: Hashable, Sendable {
        /// With what fetching it takes.
        case offered(seconds: Double)
        /// The run has failed, or takes longer than that; in that case there is no failure.
        case loading(after: VertexFailure?)
    }

    let id: VertexID
    let vertex: Vertex
    let inputs: [LiveEdge]
    let dependencies: [InputDependency]
    let ignoresCache: Bool

    var state = State.idle
    /// Vertices that take an output of this one, in the order in which they came.
    var consumers: [VertexID] = []
    var builds: [BuildID] = []
    /// Equal vertices that wait for this one's result.
    var twins: [VertexID] = []
    var isKeyWanted = false
    var isResultWanted = false
    /// Whether its result is wanted only to start its branch early; it may turn out that nothing needs it.
    var isSpeculative = false
    var definitionKey: CacheKey?
    /// The canonical key: what consumers' keys are made of.
    var key: CacheKey?
    var contentDigests: [Int: Digest] = [:]
    var result: VertexResult?
    /// While it has no result: the one that others were made of, with the nodes that hold it as a part of those.
    var traced: VertexResult?
    /// While it has no result: the id of the run that cache hits below it derive from.
    var assumedRun: Int64?
    /// The runs whose files gave it its canonical key.
    var reads = Lineage()
    /// Whether it has to run, as its record has grown from another result of some key than the rest of its build.
    var shunsRecords = false
    /// Whether an input has another result than before, so that only the key of the content counts.
    var shunsDefinitionKey = false
    /// Set once it was decided that the vertex runs.
    var segment: SegmentID?
    /// Nodes that died with it, or gave it back.
    var excluded: [PeerID] = []
    /// Why nodes gave it back.
    var refusals: [Refusal] = []
    /// Whether no node had all devices of the step, so that it runs without the optional ones.
    var hasSoughtDevices = false
    /// Nodes that said that they hold its result and did not give it.
    var distrusted: [PeerID] = []
    /// Times that it came to a result, and which one of each input it was given last: a late word of a lost input must not
    /// cost the result that was made since.
    var resultsMade = 0
    var resultsRead: [Int] = []
    /// Times that its result was there and could not be had.
    var resultsLost = 0
    /// Whether it runs although a cache outside the cluster has a result: that one lacked an output, or comes later.
    var refusesOffers = false
    /// What its own run has behind it, if that is sooner than the result of a cache.
    var fallback: Fallback?
    /// Whether clients were told of its end.
    var isReported = false
    /// Whether a build has asked for its result and has not got it.
    var isTarget = false
    /// Builds that were given its result: they may come back for it until they end.
    var givenTo: [BuildID] = []
    /// Its place in the order in which vertices came.
    let serial: Int

    // What was found out before, so that an event costs as much as it changes and not as much as the vertex has inputs.

    /// So many inputs, from the first on, have keys.
    var inputsKeyed = 0
    var hasDemandedKeys = false
    /// The last request when the branches below were begun, from above it.
    var branchesBegun = 0
    /// An input without a result, when the vertex was last looked at.
    var inputAwaited: Int?

    /// Its traced result, if a node holds that and it need not be made anew.
    var rescued: VertexResult? { ignoresCache || traced?.holders.isEmpty != false ? nil : traced }

    /// The vertex as it came to the graph, with its builds and consumers, and with what it knows of nodes.
    var unbegun: LiveVertex {
        var fresh = LiveVertex(
            id: id, vertex: vertex, inputs: inputs, dependencies: dependencies, ignoresCache: ignoresCache,
            serial: serial)
        (fresh.consumers, fresh.builds, fresh.givenTo, fresh.isTarget) = (consumers, builds, givenTo, isTarget)
        (fresh.segment, fresh.excluded, fresh.refusals, fresh.distrusted) = (segment, excluded, refusals, distrusted)
        (fresh.resultsMade, fresh.resultsLost, fresh.refusesOffers) = (resultsMade, resultsLost, refusesOffers)
        fresh.hasSoughtDevices = hasSoughtDevices
        return fresh
    }

    /// Withdraws a speculative demand, because a cache knows the vertex and may have the results of its consumers.
    ///
    /// The vertex is neither loaded nor run before one of those misses.
    mutating func postponeSpeculation() {
        guard isSpeculative else { return }
        (isSpeculative, isResultWanted, isKeyWanted) = (false, false, true)
    }

    var dependsOnContent: Bool {
        dependencies.contains { if case .content = $0 { true } else { false } }
    }

    /// Whether a node that lacks an optional device gives the step back, as another one may have it.
    var seeksDevices: Bool {
        guard !hasSoughtDevices, case .exec(let exec) = vertex.operation.op else { return false }
        return exec.cdiDevices.contains(where: \.optional)
    }

    var isSource: Bool {
        if case .source = vertex.operation.op { true } else { false }
    }

    /// Its inputs beside the primary one.
    var sideEdges: [LiveEdge] { inputs.filter { [primaryInput] in $0 != primaryInput } }

    /// The input that the result grows from: the root file system, the base of a file op.
    var primaryInput: LiveEdge? {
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
        return inputs[Int(index)]
    }
}
