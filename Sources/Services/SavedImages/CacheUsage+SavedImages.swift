package import Authorization
internal import ClusterModel
package import Interfaces
internal import OCI

extension [CacheUsage] {
    /// Replaces the entries of the images' blobs by one entry for each set of repositories that share blobs.
    ///
    /// An entry belongs to the deepest scope that contains all its images, so it names no image of another scope.
    package func foldingBlobs(of images: [SavedImage], _ policies: ScopePolicies = ScopePolicies()) -> [CacheUsage] {
        var owners: [String: Owners] = [:]
        for image in images {
            let own = policies.owner(of: image.scope)
            for id in image.blobs.map(\.digest.description) {
                let owner = owners[id]?.owner.sharing(with: own) ?? own
                owners[id, default: Owners(owner: owner)].repositories.insert(image.repository)
                owners[id]?.owner = owner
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
            usage.owner = key.owner
            usage.isInUse = true
            return usage
        }
        return others + folded.sorted { $0.id < $1.id }
    }
}

/// The images that contain a blob.
private struct Owners: Hashable {
    var owner: DiskOwner
    var repositories: Set<String> = []
}
