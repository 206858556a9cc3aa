package import CacheMap
package import ClusterModel
package import LLB
package import OCI

/// What the solver is told.
package enum SolverEvent: Sendable {
    /// A build wants these edges of a graph. Local sources that name no session belong to `session`.
    case requested(build: BuildID, session: String, graph: DefinitionGraph, edges: [Edge])
    /// The times that the home expects of the build's steps, in seconds, as far as it knows them.
    case expected(build: BuildID, [Digest: Double])
    /// A step has run for so many seconds.
    case timed(VertexID, seconds: Double)
    /// A build is over or cancelled: what only it wanted is dropped.
    case released(build: BuildID)
    /// A source was identified; local directories come with their result.
    case sourceKeyed(VertexID, CacheKey, result: VertexResult?)
    case lookedUp(VertexID, key: CacheKey, record: FoundRecord?)
    /// No node has the record; a cache outside the cluster has the result.
    case offered(VertexID, key: CacheKey, RemoteCacheHit)
    /// Nobody has the result; caches outside the cluster have all that is made of it.
    ///
    /// `reads` as in `RemoteCacheHit`.
    case spared(VertexID, key: CacheKey, reads: Lineage = Lineage())
    /// These keys were refreshed or revoked, here or at another node.
    case invalidated([Invalidation])
    case contentDigested(VertexID, input: Int, Digest)
    /// The vertex was given to a node.
    case placed(VertexID, on: PeerID)
    case finished(VertexID, VertexResult, VertexOutcome)
    /// By itself: it would fail anywhere.
    case failed(VertexID, VertexFailure)
    /// The time of a `.limit` is over.
    case overdue(VertexID)
    /// The node that had the vertex is gone; it runs elsewhere.
    case lost(VertexID, on: PeerID)
    /// The node that had the vertex failed it for a reason that is not, or may not be, the vertex's own.
    case refused(VertexID, Refusal)
    /// No node is left that could run the vertex; `reason` names the requirements that nodes do not meet, if any.
    case unplaceable(VertexID, reason: String? = nil)
    /// Results that only this node held are gone.
    case nodeLost(PeerID)
    /// An input's layers cannot be had from any of its holders.
    case inputLost(VertexID, input: Int)
    /// The layers of a result that a build has cannot be had from any of its holders: who asks again gets it anew.
    case resultLost(build: BuildID, Edge)
}

/// What the solver wants done, in the order in which it must happen.
package enum SolverEffect: Hashable, Sendable {
    /// Identify a source: resolve a reference, sync a directory.
    case keySource(VertexID)
    /// Look the key up here, then at peers.
    case lookUp(VertexID, key: CacheKey)
    /// It was decided whether an offered result is loaded, or its step runs: show the client why.
    case weighed(VertexID, RemoteCacheHit)
    /// Load the offered result; `.lookedUp` says what came of it.
    case load(VertexID, key: CacheKey)
    /// A run has failed that was to be sooner than an offered result: that one is loaded now, which the client is told.
    case fellBack(VertexID, VertexFailure)
    /// Digest what an op reads of an input.
    case digestContent(VertexID, input: Int, Assignment.Input, [ContentSelection])
    /// Place and run.
    case run(Assignment)
    /// Say when a run has taken so long; it may be over by then.
    case limit(VertexID, seconds: Double)
    /// Nobody wants the vertex's run any more: stop it.
    case cancel(VertexID)
    /// The record is found under this key too, as long as its `reads` are valid.
    case alias(CacheKey, FoundRecord)
    /// A build has come to a vertex that others have: show it what the vertex has shown so far.
    case joined(VertexID, build: BuildID)
    /// A vertex waits for an equal one: it shows what that one shows.
    case follows(VertexID, twin: VertexID)
    /// A vertex came to its result; `ancestors` were not needed for it, so they count as cached.
    case completed(VertexID, VertexOutcome, ancestors: [VertexID])
    case vertexFailed(VertexID, VertexFailure)
    /// An edge that a build asked for is there.
    case fulfilled(build: BuildID, Edge, Assignment.Input)
    case buildFailed(build: BuildID, VertexID, VertexFailure)
}
