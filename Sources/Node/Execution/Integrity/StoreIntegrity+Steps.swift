internal import CacheMap
internal import ClusterModel
internal import OCI
internal import CacheRecords
internal import Snapshots
internal import Solver
internal import Synchronization

/// The inputs of steps.
///
/// They are not verified before each step, which would cost a pass over the base image. Instead the node records which
/// step read which layer, so that the result can be revoked when the layer turns out to be damaged.
extension StoreIntegrity {
    /// Bytes of inputs that are verified after a step has failed, which delays the error by about a second at most.
    private static let bytesAfterFailureMax: Int64 = 1 << 30
    private static let verifiedContextsMax = 1_024

    /// Runs the operation of a step whose inputs are held on this node, and records what it has read.
    ///
    /// - Throws: `DamagedData` when an input was damaged, whether or not the operation failed; otherwise its error.
    func reading<Value>(inputsOf execution: StepRequest, _ operation: () async throws -> Value) async throws -> Value {
        let inputs = execution.inputs.flatMap(\.chain.layers)
        let layers = Set(inputs.map(\.id)).sorted()
        let count = snapshots.quarantineCount
        if execution.ignoresCache { try await verifyContexts(among: inputs, for: execution.build) }
        guard layers.allSatisfy(snapshots.contains) else { throw DamagedData() }
        let value: Value
        do { value = try await operation() } catch {
            guard !Task.isCancelled else { throw error }
            _ = try? await verify(Self.suspects(among: inputs, after: error))
            throw snapshots.hasQuarantined(anyOf: layers, since: count) ? DamagedData() : error
        }
        try log.noteReads(of: layers, by: [execution.key] + (execution.commonKey.map { [$0] } ?? []))
        guard !snapshots.hasQuarantined(anyOf: layers, since: count) else { throw DamagedData() }
        return value
    }

    /// Verifies the inputs that neither a step nor an image has produced, once per build.
    private func verifyContexts(among inputs: [LayerDescriptor], for build: BuildID) async throws {
        let contexts = verifiedContexts.withLock { verified in
            Set(inputs.filter { $0.blob == nil && $0.created == nil }.map(\.id))
                .filter { build.isEmpty || verified[$0] != build }.sorted()
        }
        guard try await verify(contexts) else { throw DamagedData() }
        verifiedContexts.withLock { verified in
            if verified.count >= Self.verifiedContextsMax { verified = [:] }
            for layer in contexts { verified[layer] = build }
        }
    }

    /// The layers to verify after a failure: the one that the error names, else the inputs that fit the limit.
    private static func suspects(among inputs: [LayerDescriptor], after error: any Error) -> [Digest] {
        if case SnapshotError.corruptLayer(let layer, _) = error { return [layer] }
        var budget = bytesAfterFailureMax
        var layers: Set<Digest> = []
        for layer in inputs.sorted(by: { $0.bytes < $1.bytes }) where layer.bytes <= budget {
            if layers.insert(layer.id).inserted { budget -= layer.bytes }
        }
        return layers.sorted()
    }
}
