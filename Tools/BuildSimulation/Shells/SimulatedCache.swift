internal import CacheMap
internal import ClusterCache
internal import ClusterModel
internal import Coordinator
internal import GitSource
internal import Interfaces
internal import LLB
internal import OCI
internal import Solver
internal import Telemetry
internal import Transfer

/// Adapts `SimulatedStore` to the store interfaces of the real shells.
final class SimulatedCache: @unchecked Sendable {
    private unowned let node: SimulatedNode
    let meters = MetricCounters()
    let invalidations: Invalidations
    private var store: SimulatedStore { node.store }

    init(_ node: SimulatedNode, invalidations: Invalidations) {
        (self.node, self.invalidations) = (node, invalidations)
    }
}

/// Pins have no effect: the store's GC protects the inputs of unfinished runs itself.
extension SimulatedCache: LayerStore {
    func contains(_ layer: Digest) -> Bool { store.holds(number: layer.layerNumber) }
    func pin(_ layers: [Digest]) {}
    func unpin(_ layers: [Digest]) {}
}

extension SimulatedCache: RecordProvider {
    func local(_ key: CacheKey) -> FoundRecord? { store.record(of: key) }

    func find(
        _ key: CacheKey, in scopes: [CacheScope], queriesAll: Bool, lookahead: PrefetchedRecords.Lookahead?,
        accepts: RecordIndex.Filter?
    ) async -> FoundRecord? {
        let accepts = accepts ?? { self.isValid($0, in: scopes.first ?? .root) }
        for scope in scopes {
            if let record = await find(key.scoped(scope), queriesAll: queriesAll, accepts: accepts) { return record }
        }
        return nil
    }

    /// Holders offer invalid records too, as those do that have missed the invalidation.
    private func find(_ key: CacheKey, queriesAll: Bool, accepts: RecordIndex.Filter) async -> FoundRecord? {
        if let record = local(key), await accepts(record) { return record }
        var search = RecordSearch()
        var event = RecordSearch.Event.hinted(store.hints(for: key, queriesAll: queriesAll))
        while true {
            switch search.handle(event) {
            case .ask(let peers):
                guard let answers = try? await callback({ store.query(peers, for: key, then: $0) }) else { return nil }
                event = .answered(answers)
            case .confirm(let peer):
                event = .confirmed(nil)
                if let record = await confirm(key, at: peer), await accepts(record) { event = .confirmed(record) }
            case .found(let record): return record
            case .missed: return nil
            }
        }
    }

    func confirm(_ key: CacheKey, at peer: PeerID) async -> FoundRecord? {
        try? await callback { store.confirm(key, at: peer, then: $0) }
    }

    func isValid(_ record: FoundRecord, in scope: CacheScope) -> Bool {
        let table = invalidations.table
        return table.isValid(record.result.lineage, in: scope) && table.isValid(record.reads, in: scope)
    }

    func add(_ record: FoundRecord, key: CacheKey, aliases: [CacheKey], cost: Double, name: String) {
        guard invalidations.table.isValid(record.result.lineage, in: record.scope) else { return }
        store.add(record, as: [key] + aliases)
    }

    /// Only a remote cache import adds such records.
    func add(keyOnly records: [(record: FoundRecord, name: String)]) {}

    func add(alias: CacheKey, reads: Lineage, to key: CacheKey) {
        guard var record = store.record(of: key) else { return }
        record.reads = reads
        store.add(record, as: [alias])
    }

    func retain(_ layers: [Digest], for owner: String) { _ = lease(layers: layers, to: owner, releasing: []) }

    /// Simulated leases only expire; they are never released early.
    func lease(layers: [Digest], to owner: String, releasing released: [String]) -> [Digest] {
        for layer in layers { store.lease(layer.layerNumber, until: node.cluster.now) }
        return layers.filter(contains)
    }
}

extension SimulatedCache: SourceResolver {
    func lazyLayers(of vertex: Vertex, session: (any StepSession)?) -> LayerChain? { nil }

    func load(_ lazy: LayerChain, session: (any StepSession)?, progress: OperationContext.Progress) throws -> LayerChain
    {
        throw LazyLayerError()
    }

    func serving(_ build: BuildIdentity) -> Self { self }

    func authorize(_ graph: DefinitionGraph, session: (any ClientSession)?, progress: BuildProgress) -> [SourceID] {
        []
    }

    func identify(
        _ vertex: Vertex, for reader: SourceClients, progress: @escaping OperationContext.Progress
    ) -> SourceIdentity {
        SourceIdentity(key: BuildWorkload.key(ofSource: vertex.digest))
    }

    func revision(of vertex: Vertex, key: CacheKey, session: (any ClientSession)?) -> GitRevision? { nil }

    func digest(_ tree: Assignment.Input, _ selections: [ContentSelection]) async throws -> Digest {
        guard let digest = try await callback({ store.digest(tree, then: $0) }) else {
            throw LayersUnavailable(layer: tree.chain.id, holdersTried: tree.holders.count)
        }
        return digest
    }
}
