package import ClusterModel
internal import Files
package import OCI
internal import Synchronization

/// The garbage collection and the disk usage of files that layers share.
extension SnapshotStore {
    /// Deletes the files that only removed layers named.
    ///
    /// It reads a list for every layer of the store, so call it once after many removals.
    package func collectFiles() throws {
        let removed = try listDirectory(root + "/removed").map { ($0, root + "/removed/" + $0) }
        for (name, path) in removed {
            guard let layer = Digest(hex: name.prefix { $0 != "-" }) else { continue }
            files.release(try FileList(of: layer, in: LayerDirectory(path: path), files).files.map(\.key))
        }
        try files.collect { unnamed in
            for layer in try list() where !unnamed.isEmpty {
                for file in try fileList(of: layer).files { unnamed.remove(file.key) }
            }
            // Otherwise a power failure could restore a layer without its files.
            try syncDirectory(root + "/layers", disk)
        }
        for (_, path) in removed { FileTree.remove(path) }
    }

    func fileList(of layer: Digest) throws(SnapshotError) -> FileList {
        try FileList(of: layer, in: directory(of: layer), files)
    }

    /// Returns the disk usage of all layers, which are given with their owners, the last to be evicted first.
    ///
    /// A file counts for the first layer that names it, so evictions in reverse order free these sizes. It counts again
    /// in each scope that cannot read that layer: a size must not tell what files another scope has.
    package func diskBytes(of layers: [(id: Digest, scope: CacheScope)]) throws -> [Digest: Int64] {
        // Half a key is enough for a sum, and takes half the memory.
        var (counted, scoped) = ([CacheScope: Set<UInt64>](), Set<UInt64>())
        var (sizes, total) = ([Digest: Int64](), Int64(0))
        let groups = Dictionary(grouping: layers, by: \.scope)
        for (scope, layers) in groups.sorted(by: { $0.key.readable.count < $1.key.readable.count }) {
            let inherited = scope.readable.compactMap { counted[$0] }
            var own: Set<UInt64> = []
            for (layer, _) in layers {
                var size: Int64 = 0
                for file in try fileList(of: layer).files {
                    let key = UInt64(truncatingIfNeeded: file.key.bits)
                    guard !inherited.contains(where: { $0.contains(key) }), own.insert(key).inserted else { continue }
                    size += file.bytes
                    if scope.isRoot || scoped.insert(key).inserted { total += file.bytes }
                }
                sizes[layer] = size + TreeDiskUsage.cachedBytes(path(of: layer)) + lowerDirectories.diskBytes(of: layer)
            }
            counted[scope] = own
        }
        files.bytes.withLock { $0 = total }
        return sizes
    }
}
