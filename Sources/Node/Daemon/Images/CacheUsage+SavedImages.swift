internal import ClusterModel
internal import Interfaces
internal import OCI

extension [CacheUsage] {
    /// Replaces the entries of the images' blobs by one entry for each set of repositories that share blobs.
    ///
    /// An entry belongs to the deepest scope that contains all its images, so it names no image of another scope.
    func foldingBlobs(of images: [SavedImage]) -> [CacheUsage] {
        var owners: [String: Owners] = [:]
        for image in images {
            for id in image.blobs.map(\.digest.description) {
                let scope = owners[id]?.scope.commonAncestor(with: image.scope) ?? image.scope
                owners[id, default: Owners(scope: scope)].repositories.insert(image.repository)
                owners[id]?.scope = scope
            }
        }
        var (others, groups) = ([CacheUsage](), [Owners: [CacheUsage]]())
        for entry in self {
            if let key = owners[entry.id] { groups[key, default: []].append(entry) } else { others.append(entry) }
        }
        let folded = groups.map { key, blobs in
            var usage = CacheUsage(
                id: "saved:" + (blobs.map(\.id).min() ?? ""), kind: CacheUsage.savedImageKind,
                size: blobs.reduce(0) { $0 + $1.size }, created: blobs.map(\.created).min() ?? 0)
            usage.text = "saved images of " + key.repositories.sorted().joined(separator: ", ")
            usage.lastUsed = blobs.compactMap(\.lastUsed).max()
            (usage.scope, usage.isInUse) = (key.scope, true)
            return usage
        }
        return others + folded.sorted { $0.id < $1.id }
    }
}

/// The images that contain a blob.
private struct Owners: Hashable {
    var scope: CacheScope
    var repositories: Set<String> = []
}
