internal import Files
internal import Glibc
internal import OCI
internal import Transfer

/// Finds the earlier versions of a build context whose files a pull can reuse (`RecycledLayer`).
enum RecyclingCandidates {
    /// The number of recent layers of a similar size whose manifests are compared.
    private static let comparedMax = 8
    /// The sizes may differ by a tenth.
    private static let differenceDivisor: Int64 = 10
    /// Limits the old versions of changed files, which are lost as delta bases.
    private static let changedBytesMax: Int64 = 8 << 20

    /// Returns the layers with almost the same files as `new`, most recent first.
    static func of(_ new: LayerManifest, in store: SnapshotStore) -> [LayerManifest] {
        guard !LayerDirectory.isSyncedSingly(new), new.isRecyclable else { return [] }
        let difference = new.contentBytes / differenceDivisor
        let similar = store.withInventory { inventory in
            inventory.recent.filter { inventory.size(of: $0).map { abs($0 - new.contentBytes) <= difference } == true }
        }
        return similar.prefix(comparedMax).compactMap { try? store.manifest(of: $0) }.filter { old in
            old.isRecyclable && !sharesFiles(old, in: store)
                && changedBytes(of: old, in: new) <= min(difference, changedBytesMax)
        }
    }

    /// Whether the layer's files have other hard links, such as those of a cached context, judging by the first one.
    private static func sharesFiles(_ layer: LayerManifest, in store: SnapshotStore) -> Bool {
        guard let first = layer.entries.first(where: { if case .file = $0.kind { true } else { false } }),
            let status = try? FileDescriptor.directory(store.contentPath(of: layer.id)).entry(beneath: first.path)
                .status()
        else { return true }
        return status.st_nlink > 1
    }

    private static func changedBytes(of old: LayerManifest, in new: LayerManifest) -> Int64 {
        old.entries.reduce(0) { bytes, entry in
            guard case .file(let size, _) = entry.kind, new.entry(at: entry.path)?.kind != entry.kind else {
                return bytes
            }
            return bytes + size
        }
    }
}
