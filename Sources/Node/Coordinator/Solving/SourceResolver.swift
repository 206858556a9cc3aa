package import CacheMap
package import ClusterModel
package import GitSource
package import Interfaces
package import LLB
package import OCI
package import Solver
package import Transfer

/// Resolves sources and computes content digests for the solver: `SourceIdentification`, or a simulated resolver.
package protocol SourceResolver: Sendable {
    /// Returns a resolver that keeps contexts, downloads and repositories in a build's cache scope.
    func serving(_ build: BuildIdentity) -> Self
    /// Checks that the build's client may read the images and repositories of the graph, and returns those sources.
    func authorize(
        _ graph: DefinitionGraph, session: (any ClientSession)?, progress: BuildProgress
    ) async throws -> [SourceID]
    /// Resolves a source to its cache key.
    func identify(
        _ vertex: Vertex, for reader: SourceClients, progress: @escaping OperationContext.Progress
    ) async throws -> SourceIdentity
    /// Returns the revision of a Git source that `key` identifies; nil for another vertex, or if the ref has moved.
    func revision(of vertex: Vertex, key: CacheKey, session: (any ClientSession)?) async -> GitRevision?
    /// Lists the layers of a registry image without pulling them; nil if it should be pulled.
    func lazyLayers(of vertex: Vertex, session: (any StepSession)?) async throws -> LayerChain?
    /// Loads the lazy layers of one repository to this node.
    func load(
        _ lazy: LayerChain, session: (any StepSession)?, progress: @escaping OperationContext.Progress
    ) async throws -> LayerChain
    /// Computes the content digest of parts of a snapshot; throws `LayersUnavailable` if no holder answers.
    func digest(_ tree: Assignment.Input, _ selections: [ContentSelection]) async throws -> Digest
}

/// The cache key of a source, with its snapshot if the coordinator has read it.
package struct SourceIdentity: Sendable {
    var key: CacheKey
    var result: VertexResult?
    /// The identifier of an image with the digest that `key` was derived from, because its tag may move.
    var pinnedIdentifier: String?
    /// Empty unless it is a saved image; see `SavedImage.origins`.
    var origins = Lineage()
    /// Whether it is a saved image that derives from a secret.
    var isSecret = false
    /// The places from which it is read, as far as they may need credentials.
    var remoteSources: [RemoteSource] = []

    package init(key: CacheKey, result: VertexResult? = nil) {
        self.key = key
        self.result = result
    }
}
