package import CacheMap
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Solver
internal import Tasks

/// The records that a step may reuse instead of running, and the record that it stores.
extension Executor {
    /// Returns the record if it is valid and derives from the same runs as the step's inputs.
    func usable(_ record: FoundRecord?, for execution: StepRequest) -> FoundRecord? {
        guard let record, !record.isKeyOnly, record.result.lineage.agrees(with: execution.lineage) else { return nil }
        // A record under the build-specific key is the build's own run from before a failover.
        guard execution.commonKey == nil else { return record }
        let generation = record.result.lineage[execution.key]?.generation ?? execution.generation
        return generation >= execution.generation && records.isValid(record) ? record : nil
    }

    /// Stores the outputs of a run with their lineage, and announces them.
    func record(_ outputs: [LayerChain?], of execution: StepRequest, seconds: Double) async throws -> FoundRecord {
        let (key, now) = (execution.commonKey ?? execution.key, clock.unixNanoseconds)
        var lineage = execution.lineage
        if let run = execution.operation.run(of: key, generation: execution.generation, endedAt: now) {
            lineage[key] = run
        }
        let result = VertexResult(
            outputs: Self.settingCreationTime(outputs, at: now), holders: [dialer.selfID], lineage: lineage)
        let record = FoundRecord(canonicalKey: key, result: result, reads: execution.reads)
        try await records.add(record, key: key, aliases: execution.aliases, cost: seconds, name: execution.name)
        if key != execution.key {
            // Not an alias, which would lead to any current or later result of the common key, also on a replica's
            // target.
            try await records.add(record, key: execution.key, aliases: [], cost: seconds, name: execution.name)
        }
        // The coordinator broadcasts it; if that has died, anti-entropy does.
        if execution.refreshes, let refresh = result.refresh(of: key) { await records.invalidations.apply([refresh]) }
        return record
    }
}

extension VertexResult {
    /// Returns the invalidation by which this result of `key` replaces all older ones; nil if the operation has no
    /// runs.
    package func refresh(of key: CacheKey) -> Invalidation? {
        guard let run = lineage[key], let holder = holders.first else { return nil }
        return Invalidation(key: key, generation: run.generation, holder: holder)
    }
}
