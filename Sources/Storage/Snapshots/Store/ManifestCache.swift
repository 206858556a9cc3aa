internal import ClusterModel
package import OCI
package import Transfer

/// Recently read manifests, up to a total number of entries.
package struct ManifestCache: Sendable {
    /// Smaller manifests are not compared with each other.
    private static let versionEntriesMin = 1_000
    private static let versionCandidatesMax = 128
    /// The earlier versions of a manifest that stay cached beside it.
    private static let earlierVersionsMax = 4

    private var manifests: BoundedCache<Digest, LayerManifest>

    package init(entriesMax: Int) { manifests = BoundedCache(capacity: entriesMax) }

    package subscript(layer: Digest) -> LayerManifest? { manifests[layer] }

    package mutating func remove(_ layer: Digest) { manifests[layer] = nil }

    /// Returns the manifests that probably have most paths of this one, such as earlier commits; newest first.
    package func versions(of manifest: LayerManifest) -> [LayerManifest] {
        guard manifest.entries.count >= Self.versionEntriesMin else { return [] }
        let path = manifest.entries[manifest.entries.count / 2].path
        return manifests.newest(Self.versionCandidatesMax).filter { $0.entry(at: path) != nil }
    }

    /// Inserts a manifest at the cost of its number of entries; an entry takes about 300 bytes.
    ///
    /// Its oldest versions are evicted unless they are in use, so that the commits of one repository neither fill the
    /// cache nor displace their base image. Returns their IDs.
    @discardableResult
    package mutating func insert(_ manifest: LayerManifest, isInUse: (Digest) -> Bool = { _ in false }) -> [Digest] {
        guard self[manifest.id] == nil else { return [] }
        let outdated = versions(of: manifest).dropFirst(Self.earlierVersionsMax).map(\.id).filter { !isInUse($0) }
        for id in outdated { remove(id) }
        manifests.insert(manifest, for: manifest.id, cost: manifest.entries.count)
        return outdated
    }
}
