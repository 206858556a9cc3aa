package import ClusterModel
internal import GoFormats
package import Transfer

extension ExportInput {
    private static let revocationsKey = "peerbuild.delta.revocations"
    private static let noCacheKey = "peerbuild.delta.no-cache"

    /// Whether the attributes ask for layers on top of a previous image.
    package var isDelta: Bool { attributes[DeltaExport.attribute].map { GoBool.parse($0) != false } ?? false }

    /// The generation of the newest revocation that affects the build's scope; 0 if there is none.
    var revocations: Int64 { Int64(String(decoding: metadata[Self.revocationsKey] ?? [], as: UTF8.self)) ?? 0 }

    /// Whether the build has `--no-cache`.
    var ignoresCache: Bool { metadata[Self.noCacheKey] != nil }

    /// Sets what the coordinator knows about the previous images that a delta export may use.
    package mutating func limitDelta(revocations: Int64, ignoresCache: Bool) {
        guard isDelta else { return }
        metadata[Self.revocationsKey] = Array("\(revocations)".utf8)
        metadata[Self.noCacheKey] = ignoresCache ? [1] : nil
    }
}

/// Keeps the file lists of exported layers in the cluster, so that a delta export need not download them.
package protocol FileListStore: Sendable {
    /// Returns a list that the scope or an ancestor has stored.
    func list(named name: String, for scope: CacheScope) async -> LayerManifest?
    /// Stores a list, or records its use; a failure costs only a download.
    func store(_ list: LayerManifest, as name: String, in scope: CacheScope) async
}
