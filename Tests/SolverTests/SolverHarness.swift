import CacheMap
import ClusterModel
import LLB
import OCI
import Solver
import Transfer

/// A fake environment for a solver, with records, contents and nodes.
///
/// It answers effects until none is left, in an order that a seed chooses.
struct SolverHarness {
    static let coordinator = PeerID(rawValue: 1)
    static let peers = (1...3).map { PeerID(rawValue: UInt64($0)) }

    var solver = Solver()
    var random: SplitMix64
    var records: [CacheKey: FoundRecord] = [:]
    /// Content digests by source identifier and path; other digests are derived from the snapshot's name.
    var contents: [String: String] = [:]
    /// The results in the remote cache, by command; nil if their blobs are gone.
    var offered: [String: VertexResult?] = [:]
    /// The commands whose results the remote cache lacks, although it has those of all their consumers.
    var skipped: Set<String> = []
    /// The size of each layer in the remote cache; a million bytes take one second.
    var offeredBytes: Int64 = 1
    /// The run times of known steps, by command.
    var runSeconds: [String: Double] = [:]
    /// The remote cache hits that were compared with running their step, by command.
    var compared: [String: RemoteCacheHit] = [:]
    /// The timeouts of runs in seconds, by command.
    var limits: [String: Double] = [:]
    /// The commands whose remote cache hit was loaded after their run had failed.
    var fellBack: [String: VertexFailure] = [:]
    /// The commands whose remote cache hit was loaded, in order.
    var loaded: [String] = []
    /// Steps that ran, by command, in order.
    var ran: [String] = []
    var runs: [Assignment] = []
    var fulfilled: [BuildID: [LayerChain]] = [:]
    var failed: [BuildID: VertexFailure] = [:]
    var cancelled: [VertexID] = []
    /// The builds that joined existing vertices.
    var joined: [(VertexID, BuildID)] = []
    var outcomes: [VertexID: VertexOutcome] = [:]
    /// The commands that fail on any node.
    var failing: Set<String> = []
    /// The commands that run until the test calls `finish`.
    var held: Set<String> = []
    /// Whether each run of a step adds a distinct layer to its root filesystem, as on real nodes.
    var growsLayers = false
    /// Whether results name the runs that they derive from, as on real nodes.
    var tracksLineage = false
    /// The run that produced each layer.
    var madeLayers: [Digest: (command: String, inputs: [LayerChain])] = [:]
    private var runCount: Int64 = 100
    private(set) var pending: [SolverEffect] = []
    private(set) var holding: [Assignment] = []
    private var nodes: [SegmentID: PeerID] = [:]

    init(seed: UInt64) { random = SplitMix64(seed: seed) }

    mutating func request(
        _ build: BuildID, _ graph: DefinitionGraph, session: String = "s", scope: CacheScope = .root,
        lazily: Bool = false
    ) throws {
        guard let target = graph.target else { return }
        send(.requested(build: build, session: session, graph: graph, edges: [target], scope: scope, isLazy: lazily))
    }

    mutating func send(_ event: SolverEvent) { pending += solver.handle(event) }

    /// Handles all pending effects in random order.
    mutating func settle() {
        while !pending.isEmpty {
            let index = Int(random.next() % UInt64(pending.count))
            carryOut(pending.remove(at: index))
        }
    }

    /// Lets a held step end.
    mutating func finish(_ command: String) {
        guard let index = holding.firstIndex(where: { self.command($0.vertex) == command }) else { return }
        complete(holding.remove(at: index))
        settle()
    }

    /// Ends a held step without a result.
    mutating func end(_ id: VertexID, with event: SolverEvent) {
        holding.removeAll { $0.vertex == id }
        send(event)
        settle()
    }

    func command(_ id: VertexID) -> String {
        guard let vertex = solver.vertex(id) else { return "" }
        return switch vertex.operation.op {
        case .exec(let exec): exec.meta.args[0]
        default: vertex.name
        }
    }

    func node(of assignment: Assignment) -> PeerID {
        assignment.node ?? nodes[assignment.segment] ?? Self.peers[assignment.segment.number % Self.peers.count]
    }

    private mutating func carryOut(_ effect: SolverEffect) {
        switch effect {
        case .identifySource(let id): identify(id)
        case .lookUp(let id, let key):
            if records[key] == nil, skipped.contains(command(id)) { return send(.skipped(id, key: key)) }
            let isOffered = records[key] == nil && offered[command(id)] != nil
            guard isOffered else { return send(.lookedUp(id, key: key, record: records[key])) }
            var offer = RemoteCacheHit(place: "cache", bytes: offeredBytes, bytesPerSecond: 1_000_000)
            offer.runSeconds = runSeconds[command(id)]
            offer.cachedInputs = Set(
                Solver.View.lineage(of: id, in: solver).last?.inputs.filter { offered[command($0.vertex)] != nil } ?? []
            )
            send(.remoteCacheHit(id, key: key, offer))
        case .compared(let id, let offer): compared[command(id)] = offer
        case .startTimeout(let id, let seconds): limits[command(id)] = seconds
        case .fellBack(let id, let failure): fellBack[command(id)] = failure
        case .load(let id, let key):
            loaded.append(command(id))
            let record = offered[command(id)]?.map { FoundRecord(canonicalKey: key, result: $0) }
            send(.lookedUp(id, key: key, record: record))
        case .describe(let id, let key):
            var result = VertexResult(outputs: [LayerChain([Self.lazyLayer(command(id))])], holders: [])
            if tracksLineage { result.lineage[key] = solver.vertex(id)?.operation.run(of: key, endedAt: 50) }
            send(.described(id, key: key, offered[command(id)] == .some(nil) ? nil : result))
        case .digestContent(let id, let input, let tree, let selections):
            let text = selections.map { selection in
                contents[selection.path] ?? "\(tree.chain.id)\(selection.path)"
            }.joined()
            send(.contentDigested(id, input: input, Digest.of(Array(text.utf8))))
        case .run(let assignment): run(assignment)
        case .cancel(let id):
            cancelled.append(id)
            holding.removeAll { $0.vertex == id }
        case .alias(let alias, let record): records[alias] = record
        case .completed(let id, let outcome, _): outcomes[id] = outcome
        case .vertexFailed, .completedLazily: break
        case .follows, .left: break
        case .joined(let id, let build): joined.append((id, build))
        case .fulfilled(let build, _, let input, _): fulfilled[build, default: []].append(input.chain)
        case .buildFailed(let build, _, let failure): failed[build] = failure
        }
    }

    private mutating func identify(_ id: VertexID) {
        guard let vertex = solver.vertex(id) else { return }
        let key = CacheKeyDerivation.sourceKey(kind: "test", identity: [vertex.name + (contents[vertex.name] ?? "")])
        let isLocal = vertex.name.hasPrefix("local://")
        send(.sourceIdentified(id, key, result: isLocal ? Self.result(vertex.name, on: Self.coordinator) : nil))
    }

    private mutating func run(_ assignment: Assignment) {
        let name = command(assignment.vertex)
        runs.append(assignment)
        ran.append(name)
        let node = node(of: assignment)
        nodes[assignment.segment] = node
        send(.placed(assignment.vertex, on: node))
        if held.contains(name) {
            holding.append(assignment)
        } else {
            complete(assignment)
        }
    }

    private mutating func complete(_ assignment: Assignment) {
        let name = command(assignment.vertex)
        guard !failing.contains(name) else {
            send(.failed(assignment.vertex, VertexFailure("\(name) failed", exitCode: 3)))
            return
        }
        let node = node(of: assignment)
        var result = Self.result("\(assignment.key)", on: node)
        if growsLayers, let root = assignment.inputs.first?.chain {
            var layer = LayerDescriptor(id: Digest.of(Array("\(random.next())".utf8)), bytes: 1)
            layer.created = 1
            result.outputs = [root.appending(layer)]
            madeLayers[layer.id] = (name, assignment.inputs.map(\.chain))
        }
        if tracksLineage {
            result.lineage = assignment.lineage
            runCount += 1
            result.lineage[assignment.key] = solver.vertex(assignment.vertex)?.operation.run(
                of: assignment.key, endedAt: runCount)
        }
        records[assignment.key] = FoundRecord(canonicalKey: assignment.key, result: result)
        for alias in assignment.aliases {
            records[alias] = FoundRecord(canonicalKey: assignment.key, result: result, reads: assignment.reads)
        }
        send(.finished(assignment.vertex, result, .executed(on: node)))
    }

    /// Drops a dead node's records and notifies the solver.
    mutating func kill(_ node: PeerID) {
        records = records.filter { !$0.value.result.holders.contains(.node(node)) }
        holding = holding.filter { self.node(of: $0) != node }
        send(.nodeLost(node))
    }

    static func lazyLayer(_ name: String) -> LayerDescriptor {
        let digest = Digest.of(name.utf8)
        return LayerDescriptor(lazy: Descriptor(mediaType: "", digest: digest, size: 1), diffID: digest)
    }

    static func result(_ name: String, on node: PeerID) -> VertexResult {
        let layer = LayerDescriptor(id: Digest.of(Array(name.utf8)), bytes: 1)
        return VertexResult(outputs: [LayerChain([layer])], holders: [.node(node)])
    }
}
