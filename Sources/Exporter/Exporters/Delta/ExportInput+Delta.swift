package import ClusterModel
internal import GoFormats
package import Transfer

extension ExportInput {
    /// Whether the attributes ask for layers on top of a previous image.
    package var isDelta: Bool { attributes[DeltaExport.attribute].map { GoBool.parse($0) != false } ?? false }
}

/// What the coordinator knows about the previous images that a delta export may use.
package struct DeltaLimits: Sendable {
    /// The generation of the newest revocation that affects the build's scope; 0 if there is none.
    package var revocations: Int64 = 0
    /// Whether the build has `--no-cache`.
    package var ignoresCache: Bool = false
}

/// Keeps the file lists of exported layers in the cluster, so that a delta export need not download them.
package protocol FileListStore: Sendable {
    /// Returns a list that the scope or an ancestor has stored.
    func list(named name: String, for scope: CacheScope) async -> LayerManifest?
    /// Stores a list, or records its use; a failure costs only a download.
    func store(_ list: LayerManifest, as name: String, in scope: CacheScope) async
}
