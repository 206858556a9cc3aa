package import CacheMap
package import ClusterModel
package import Interfaces
internal import LLB
package import Solver

/// An executor's state for one request; what the executor does not change is read from the request.
@dynamicMemberLookup
package struct StepRun: Sendable {
    let request: StepRequest
    /// The request's key, or its `keyInBuild` if it ignores the cache.
    package let key: CacheKey
    /// The key that all builds share, while `key` is build-specific; the result is stored under it too.
    let commonKey: CacheKey?
    /// A run that other requesters can join has the sessions of all of them.
    var session: (any StepSession)?
    /// After the fetch: the parts that the step reads, which only this node has.
    package var inputs: [Assignment.Input]
    private(set) var generation: Int64
    /// The executor's `InvalidationTable.revocationGeneration` when the run began.
    private(set) var revocationGeneration: Int64 = 0
    private(set) var lineage: Lineage
    /// See `OperationContext.secretUse`.
    private(set) var secretUse = SecretUse()
    /// See `OperationContext.isInterrupted`.
    var isInterrupted: @Sendable () -> Bool
    /// See `OperationContext.failedRootCalls`.
    var failedRootCalls: FailedRootCalls?

    init(_ request: StepRequest) {
        let keyInBuild = request.ignoresCache ? request.keyInBuild : nil
        self.request = request
        key = keyInBuild ?? request.key
        commonKey = keyInBuild == nil ? nil : request.key
        session = request.session
        inputs = request.inputs
        generation = request.generation
        lineage = request.lineage
        isInterrupted = { [link = request.link] in link?.isInterrupted ?? false }
    }

    package subscript<Value>(dynamicMember path: KeyPath<StepRequest, Value>) -> Value { request[keyPath: path] }

    /// The key under which the step is claimed, shared and recorded.
    var scopedKey: CacheKey { key.scoped(request.build.scope) }

    /// Reads the generations before the step reads anything, so that a later invalidation applies to this run too.
    mutating func begin(with invalidations: InvalidationTable) {
        revocationGeneration = invalidations.revocationGeneration
        if !request.refreshes {
            generation = max(generation, invalidations.newest(of: key, in: request.build.scope)?.generation ?? 0)
        }
        if request.operation.usesSecrets { lineage.markSecret() }
        let producers: ProducerSet = request.operation.cacheMounts.isEmpty ? ProducerSet() : lineage.producers
        secretUse = SecretUse(inputs: request.sourceMark.union(lineage.accessMark), producers: producers)
    }

    /// Returns the context for the operation on a node, without its disk limit and CPU counter.
    package func context(on node: PeerID, named name: String, _ observer: StepRequest.Observer) -> OperationContext {
        var context = OperationContext(
            session: session, build: request.build, log: observer.log, progress: observer.progress)
        context.ignoresCache = request.refreshes
        context.secretUse = secretUse
        context.isInterrupted = isInterrupted
        context.failedRootCalls = failedRootCalls
        context.provenSources = request.provenSources
        context.resetMounts = request.resetMounts
        context.mountRequirements = request.mountRequirements
        if request.starts.count > 0 { context.mountRequirements.isRepeat = true }
        context.onFailure = request.failedMounts?.handler
        context.willStart = { [starts = request.starts] writes, branches in
            let cause = try starts.start(writing: writes)
            observer.attemptBegan(StepStart(node: node, nodeName: name, cause: cause, branches: branches))
        }
        return context
    }
}
