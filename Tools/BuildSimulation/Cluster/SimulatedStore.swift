internal import CacheMap
internal import ClusterModel
internal import GarbageCollection
internal import Interfaces
internal import OCI
internal import Solver

/// A node's layers and records; a model of `RecordIndex`, `LayerFetcher` and `GarbageCollector`.
///
/// A link carries one layer at a time in each direction. A step fetches all of each input, and nothing is prefetched.
final class SimulatedStore {
    enum FetchFailure {
        case inputLost(Int)
        case diskFull
    }

    private struct Held {
        var id: Digest
        var lastUsed: MonotonicInstant
        var leasedUntil = MonotonicInstant.zero
    }

    /// The value of `RecordIndex`.
    private static let leaseTTL = Duration.seconds(30)
    /// The value of `LayerPuller`.
    private static let holdersMax = 4
    /// The value of `LinkRates`.
    private static let sampleBytesMin: Int64 = 4 << 20
    static let diskFull = VertexFailure("the disk is full", cause: .node(.disk))

    /// The time until a new record appears in the peers' cache maps.
    private static let cacheMapDelay = Duration.seconds(1)
    /// The percentage of lookups that have a false hit in some digest.
    private static let falseHitPercent = 10

    private unowned let node: SimulatedNode
    /// The disk space available to the node; nil is unlimited.
    var capacity: Int64?
    /// The time at which the last layer was added.
    private(set) var lastLayerAt = MonotonicInstant.zero
    /// The number of results that its own steps have produced.
    private(set) var resultCount: UInt64 = 0
    /// The peers from which it has pulled a large layer.
    private(set) var sources: Set<PeerID> = []
    private var layers: [Int: Held] = [:]
    private var total: Int64 = 0
    private var records: [CacheKey: FoundRecord] = [:]
    /// The layers being pulled, with the callbacks that wait for them.
    private var pulls: [Int: [() -> Void]] = [:]
    /// The times at which its link finishes the scheduled transfers in each direction.
    private var receivesUntil = MonotonicInstant.zero
    private var sendsUntil = MonotonicInstant.zero
    private var cluster: BuildCluster { node.cluster }

    init(_ node: SimulatedNode) { self.node = node }

    func holds(_ layer: LayerDescriptor) -> Bool { holds(number: layer.number) }

    func holds(number: Int) -> Bool { layers[number] != nil }

    func missingBytes(of wanted: [LayerDescriptor]) -> Int64 { wanted.reduce(0) { $0 + (holds($1) ? 0 : $1.bytes) } }

    // MARK: Records

    /// Returns the local record of a scoped key, if all its layers are still here.
    func record(of key: CacheKey) -> FoundRecord? {
        records[key].flatMap { $0.result.layers.allSatisfy(holds) ? $0 : nil }
    }

    /// All local records, in the order in which their layers were produced.
    var results: [FoundRecord] {
        records.filter { $0.key == $0.value.scopedKey }.keys.compactMap(record).sorted {
            ($0.result.layers.last?.number ?? 0, $0.scope) < ($1.result.layers.last?.number ?? 0, $1.scope)
        }
    }

    /// Returns the local record for a peer, and leases its layers.
    func leasedRecord(of key: CacheKey) -> FoundRecord? {
        let record = record(of: key)
        if let record { lease(record.result) }
        return record
    }

    func confirm(_ key: CacheKey, at holder: PeerID, then: @escaping (FoundRecord?) -> Void) {
        let asked = holder == node.id || node.peers.contains(holder) ? [holder] : []
        cluster.network.query(
            asked, from: node, timeout: .seconds(5), { $0.store.leasedRecord(of: key) }, then: { then($0.first) })
    }

    /// Computes a content digest at a holder.
    ///
    /// Equal keys have equal content, although each run produces its own layer.
    func digest(_ tree: Assignment.Input, then: @escaping (Digest?) -> Void) {
        let holders = tree.holders.nodes.filter { $0 == node.id || node.peers.contains($0) }
        cluster.network.query(holders, from: node, timeout: .seconds(5)) {
            tree.chain.layers.allSatisfy($0.store.holds)
        } then: { [cluster] answers in
            let content = Digest.of(tree.chain.layers.flatMap { cluster.layers[$0.number].key.digest.bytes })
            then(answers.contains(true) ? content : nil)
        }
    }

    /// Returns the peers whose digests contain a key; with `queriesAll`, also those whose digests are not that recent.
    func hints(for key: CacheKey, queriesAll: Bool) -> [PeerID] {
        var hints = (cluster.announced[key] ?? []).filter {
            (queriesAll || cluster.now - $0.since >= Self.cacheMapDelay) && node.peers.contains($0.node)
                && cluster[$0.node].store.record(of: key) != nil
        }.map(\.node)
        if !node.peers.isEmpty, cluster.random.below(100) < Self.falseHitPercent {
            let peer = cluster.random.element(of: node.peers)
            if !hints.contains(peer) { hints.append(peer) }
        }
        return hints
    }

    /// Asks peers whether they hold a key.
    func query(_ peers: [PeerID], for key: CacheKey, then: @escaping ([PeerID: RecordSearch.Answer]) -> Void) {
        cluster.network.query(peers, from: node, timeout: HaveExchange.responseTimeout) {
            peer -> (PeerID, RecordSearch.Answer)? in
            let load = peer.shells.load
            return (
                peer.id, peer.store.leasedRecord(of: key) == nil ? .denied : .held(load: load.running + load.queued)
            )
        } then: { came in
            then(Dictionary(came + peers.map { ($0, .timedOut) }) { first, _ in first })
        }
    }

    func add(_ record: FoundRecord, as keys: [CacheKey]) {
        for key in keys where records.updateValue(record, forKey: key) == nil {
            cluster.announced[key, default: []].append((node.id, cluster.now))
        }
    }

    /// Stores the layer that a run has produced, and returns its output.
    func addOutput(of run: SimulatedRun) -> LayerChain {
        let root = run.inputs.first?.chain ?? .scratch
        let layer = cluster.makeLayer(
            BuildCluster.Layer(
                key: run.key, bytes: run.cost.bytes, parent: root.layers.last?.number,
                inputs: run.inputs.compactMap { $0.chain.layers.last?.number }, scope: run.scope, madeAt: cluster.now,
                replacesBefore: cluster.workload[run.build].ignoresCache ? run.buildStart : nil))
        insert(layer)
        resultCount += 1
        run.hasResult = true
        return root.appending(layer)
    }

    func lease(_ result: VertexResult) { for layer in result.layers { lease(layer.number, until: cluster.now) } }

    func lease(_ number: Int, until use: MonotonicInstant) {
        guard let held = layers[number] else { return }
        layers[number] = Held(
            id: held.id, lastUsed: cluster.now, leasedUntil: max(held.leasedUntil, use + Self.leaseTTL))
    }

    private func insert(_ layer: LayerDescriptor) {
        if !holds(layer) { total += layer.bytes }
        // Another scope may pull an image again, whose layer keeps its leases.
        layers[layer.number, default: Held(id: layer.id, lastUsed: cluster.now)].lastUsed = cluster.now
        lastLayerAt = cluster.now
    }

    // MARK: Pulls

    /// Stores a replica of a draining node's result, unless the key is already here; `then` receives whether it is here
    /// now.
    func replicate(_ offered: FoundRecord, then: @escaping (Bool) -> Void) {
        guard record(of: offered.scopedKey) == nil else { return then(true) }
        let tree = Assignment.Input(chain: LayerChain(offered.result.layers), holders: offered.result.holders)
        fetch([tree], while: { true }) { [self] failure in
            var own = offered
            own.result.holders = [.node(node.id)]
            if failure == nil { add(own, as: [own.scopedKey]) }
            then(failure == nil)
        }
    }

    /// Pulls the inputs layer by layer, and passes any failure to `then`.
    ///
    /// If no known holder has a layer, the other peers are tried.
    func fetch(
        _ inputs: [Assignment.Input], while isWanted: @escaping () -> Bool,
        then: @escaping (FetchFailure?) -> Void
    ) {
        guard isWanted() else { return }
        for (index, input) in inputs.enumerated() {
            guard let layer = input.chain.layers.first(where: { !holds($0) }) else { continue }
            let again = { self.fetch(inputs, while: isWanted, then: then) }
            guard pulls[layer.number] == nil else { return pulls[layer.number, default: []].append(again) }
            let gives = { [node] (other: SimulatedNode) in node.reaches(other) && other.store.holds(layer) }
            let known = input.holders.nodes.map { cluster[$0] }.filter(gives).prefix(Self.holdersMax)
            let source = known.min { $0.store.sendsUntil < $1.store.sendsUntil }
            guard let source = source ?? node.peers.map({ cluster[$0] }).first(where: gives) else {
                return node.after(.seconds(1)) { then(.inputLost(index)) }
            }
            guard reclaimSpace(for: layer.bytes) else { return then(.diskFull) }
            for layer in input.chain.layers { source.store.lease(layer.number, until: cluster.now) }
            pulls[layer.number] = [again]
            return pull(layer, from: source)
        }
        then(nil)
    }

    private func pull(_ layer: LayerDescriptor, from source: SimulatedNode) {
        let time = { [settings = cluster.settings] (end: SimulatedNode) in
            Duration.seconds(Double(layer.bytes) / settings.linkRate(of: end.number)) * end.slowness
        }
        receivesUntil = max(cluster.now, receivesUntil) + time(node)
        source.store.sendsUntil = max(cluster.now, source.store.sendsUntil) + time(source)
        let end = max(receivesUntil, source.store.sendsUntil)
        source.store.lease(layer.number, until: end)
        node.after(end - cluster.now) { [self] in
            if node.reaches(source) {
                cluster.checker.pulled(layer, from: source)
                cluster.outcome.bytesMoved += layer.bytes
                if layer.bytes >= Self.sampleBytesMin { sources.insert(source.id) }
                insert(layer)
            }
            for next in pulls.removeValue(forKey: layer.number) ?? [] { next() }
        }
    }

    // MARK: Garbage collection

    /// Evicts the layers that `EvictionPlanner` selects; returns false if the bytes still do not fit.
    func reclaimSpace(for bytes: Int64) -> Bool {
        guard let capacity else { return true }
        let limits = DiskLimits()
        let free = capacity - total
        if limits.hardLimit(on: capacity, share: capacity).admits(bytes, total: total, free: free) { return true }
        let report = DiskUsageReport(records: usage(), freeBytes: free, diskBytes: capacity)
        var search = EvictionPlanner(report, limits, for: bytes, isUrgent: bytes > free, now: cluster.now.nanoseconds)
        while let step = try? search.next() {
            switch step {
            case .confirm(let things): search.confirmed(things, leased: Set(things.filter(isLeased).map(\.id)))
            case .done(let plan, _):
                let numbers = plan.removals.compactMap { Int($0.id) }
                cluster.checker.evicted(Set(numbers), at: node)
                for number in numbers where layers.removeValue(forKey: number) != nil {
                    total -= cluster.layers[number].bytes
                }
                return bytes <= capacity - total
            }
        }
        preconditionFailure("the usual limits have a filter that cannot be read")
    }

    private func isLeased(_ thing: CacheUsage) -> Bool {
        guard let number = Int(thing.id),
            let keeper = thing.keepers.map({ cluster[$0] }).first(where: {
                node.reaches($0) && $0.store.holds(number: number)
            })
        else { return false }
        keeper.store.lease(number, until: cluster.now)
        return true
    }

    /// Only the top layer of an input is marked as in use, so the planner itself has to keep the layers below it.
    private func usage() -> [CacheUsage] {
        let inputs = node.shells.runs.flatMap(\.inputs).compactMap { $0.chain.layers.last(where: holds)?.number }
        let used = node.shells.neededLayers.union(inputs)
        return layers.sorted { $0.key < $1.key }.map { number, held in
            let layer = cluster.layers[number]
            var usage = CacheUsage(
                id: "\(number)", kind: "regular", size: layer.bytes, created: held.lastUsed.nanoseconds)
            usage.parents = layer.parent.map { ["\($0)"] } ?? []
            usage.isInUse = used.contains(number) || held.leasedUntil > cluster.now
            let holders = node.peers.filter { cluster[$0].store.holds(number: number) }
            usage.keepers = ReplicaRanking.keepers(of: held.id, among: Set(holders), before: node.id)
            return usage
        }
    }
}

extension VertexResult {
    /// The layers of the only output that simulated steps have.
    var layers: [LayerDescriptor] { outputs.first??.layers ?? [] }
}
