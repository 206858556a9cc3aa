package import CacheMap
package import ClusterModel
package import LLB
package import OCI
package import Transfer

/// An input of the solver.
package enum SolverEvent: Sendable {
    /// A build requests these edges of a graph.
    ///
    /// Local sources that name no session belong to `session`. Only builds of the same scope share vertices. A lazy
    /// request reads no files, and may get lazy layers.
    case requested(
        build: BuildID, session: String, graph: DefinitionGraph, edges: [Edge], scope: CacheScope = .root,
        isLazy: Bool = false)
    /// A build has a TTL; this precedes its first request.
    case expires(build: BuildID, CacheExpiry)
    /// The known run times of the build's steps, in seconds.
    case expected(build: BuildID, [Digest: Double])
    /// A step ran for this many seconds.
    case timed(VertexID, seconds: Double)
    /// A build has ended or was cancelled; the vertices that only it needed are dropped.
    case released(build: BuildID)
    /// A source that is about to be identified derives from a secret.
    case secretSourceFound(VertexID)
    /// A source was identified; local directories come with their result.
    case sourceIdentified(VertexID, CacheKey, result: VertexResult?)
    case lookedUp(VertexID, key: CacheKey, record: FoundRecord?)
    /// No node has the record, but a remote cache has the result.
    case remoteCacheHit(VertexID, key: CacheKey, RemoteCacheHit)
    /// The lazy result of a vertex; nil if it has to be loaded.
    case described(VertexID, key: CacheKey, VertexResult?)
    /// The result is in no cache, but remote caches have the results of all its consumers.
    ///
    /// For `reads`, see `RemoteCacheHit.reads`.
    case skipped(VertexID, key: CacheKey, reads: Lineage = Lineage())
    /// These keys were refreshed or revoked, here or at another node.
    case invalidated([Invalidation])
    /// A `ResultRevocation` has arrived: running builds keep their results, and later builds do not share them.
    case resultsRevoked
    case contentDigested(VertexID, input: Int, Digest)
    /// The vertex was placed on a node.
    case placed(VertexID, on: PeerID)
    case finished(VertexID, VertexResult, VertexOutcome)
    /// The vertex itself failed; it would fail on any node.
    case failed(VertexID, VertexFailure)
    /// The timeout of a `.startTimeout` effect has expired.
    case overdue(VertexID)
    /// The vertex's node was lost; the vertex is placed again.
    case lost(VertexID, on: PeerID)
    /// The vertex failed for a reason that is, or may be, its node's fault.
    case refused(VertexID, Refusal)
    /// No node is left that could run the vertex; `reason` names the requirements that nodes do not meet, if any.
    case unplaceable(VertexID, reason: String? = nil)
    /// A node was lost, with the results that only it held.
    case nodeLost(PeerID)
    /// No holder delivers the layers of an input.
    case inputLost(VertexID, input: Int)
    /// The vertex has not started, because its cache mounts lack the writes of these runs, which it depends on.
    case mountWritesMissing(VertexID, [Lineage.Run])
    /// No holder delivers the layers of a build's result; it is rebuilt when it is requested again.
    case resultLost(build: BuildID, Edge)
}

/// An action for the solver's shell.
///
/// Effects must be carried out in order.
package enum SolverEffect: Hashable, Sendable {
    /// Identify a source: resolve a reference or sync a directory.
    case identifySource(VertexID)
    /// Look up the key locally, then at peers.
    case lookUp(VertexID, key: CacheKey)
    /// Report the estimates by which a remote cache hit was compared with running its step.
    case compared(VertexID, RemoteCacheHit)
    /// Load the remote cache hit, and reply with `.lookedUp`.
    case load(VertexID, key: CacheKey)
    /// List the blobs of an image or a remote cache hit without downloading them, and reply with `.described`.
    case describe(VertexID, key: CacheKey)
    /// Warn the client that a run failed and that the remote cache hit is loaded instead.
    case fellBack(VertexID, VertexFailure)
    /// Compute the content digest of the parts of an input that the op reads.
    case digestContent(VertexID, input: Int, Assignment.Input, [ContentSelection])
    /// Place the vertex and run it.
    case run(Assignment)
    /// Send `.overdue` after this many seconds, even if the run has ended.
    case startTimeout(VertexID, seconds: Double)
    /// Cancel the work on a vertex that is no longer wanted.
    case cancel(VertexID)
    /// Store an alias of the record, valid as long as its `reads` are.
    case alias(CacheKey, FoundRecord)
    /// A build joined an existing vertex: replay the vertex's progress to it.
    case joined(VertexID, build: BuildID)
    /// A build has got its own copy of a vertex: stop sending it the vertex's progress.
    case left(VertexID, build: BuildID)
    /// A vertex waits for a duplicate: relay the duplicate's progress.
    case follows(VertexID, duplicate: VertexID)
    /// A vertex has its result.
    ///
    /// Its `ancestors` were not needed, so they are reported as cached.
    case completed(VertexID, VertexOutcome, ancestors: [VertexID])
    /// A vertex has a lazy result; it completes again if its files are needed later.
    case completedLazily(VertexID, ancestors: [VertexID])
    case vertexFailed(VertexID, VertexFailure)
    /// An edge that a build requested is available; with `isLazy`, only for its lazy requests.
    case fulfilled(build: BuildID, Edge, Assignment.Input, isLazy: Bool = false)
    case buildFailed(build: BuildID, VertexID, VertexFailure)
}
