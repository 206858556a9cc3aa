package import ClusterModel
package import Files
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
                let known: FileList? = state.withLock { $0.summaries[layer]?.list }
                for file in try (known ?? fileList(of: layer)).files { unnamed.remove(file.key) }
            }
            // Otherwise a power failure could restore a layer without its files.
            try syncDirectory(root + "/layers", disk)
        }
        for (_, path) in removed { FileTree.remove(path) }
    }

    func fileList(of layer: Digest) throws(SnapshotError) -> FileList {
        try FileList(of: layer, in: directory(of: layer), files)
    }

    /// Returns a layer's files and the usage of its manifest; those of a small layer stay in memory.
    private func summary(of layer: Digest) throws(SnapshotError) -> (list: FileList, usage: TreeDiskUsage) {
        if let known = state.withLock({ $0.summaries[layer] }) { return known }
        let (list, usage): (FileList, TreeDiskUsage) = (try fileList(of: layer), TreeDiskUsage.cached(path(of: layer)))
        if list.isIntact, list.count <= Self.summarizedFilesMax, usage.bytes > 0 {
            state.withLock { $0.summaries[layer] = (list, usage) }
        }
        return (list, usage)
    }

    /// Returns the disk usage of all layers, which are given with their owners, the last to be evicted first.
    ///
    /// An unpacked layer counts in full. A file of other layers counts for the first that names it, so evictions in reverse
    /// order free these sizes. It counts again in each scope that cannot read that layer: a size must not tell what files
    /// another scope has.
    package func diskUsage(of layers: [(id: Digest, scope: CacheScope)]) throws -> [Digest: TreeDiskUsage] {
        var (counted, loose) = ([CacheScope: Set<UInt64>](), Set<UInt64>())
        var (sizes, total) = ([Digest: TreeDiskUsage](), Int64(0))
        let (groups, mountable) = (Dictionary(grouping: layers, by: \.scope), files.layers.withLock(\.mountable))
        for (scope, layers) in groups.sorted(by: { $0.key.readable.count < $1.key.readable.count }) {
            let inherited = scope.readable.compactMap { counted[$0] }
            // `outliving` has the files that stay when the directory that has them is evicted.
            var (own, outliving) = (Set<UInt64>(), Set<UInt64>())
            for (layer, _) in layers {
                let (summary, unpacked) = (try summary(of: layer), mountable[layer])
                let list: [(key: FileKey, bytes: Int64)] = summary.list.files
                var size: TreeDiskUsage = summary.usage
                if let unpacked {
                    let directory: TreeDiskUsage = unpacked.diskUsage
                    size.add(bytes: directory.bytes, inodes: directory.inodes)
                    total += unpacked.sample.bytes
                }
                for (key, bytes) in list {
                    let isFirst = !inherited.contains { $0.contains(key.half) } && own.insert(key.half).inserted
                    if unpacked != nil {
                        if outliving.remove(key.half) != nil { size.add(bytes: -bytes, inodes: -1) }
                    } else if isFirst {
                        outliving.insert(key.half)
                        size.add(bytes: bytes, inodes: 1)
                        if files.places(of: key).isEmpty, loose.insert(key.half).inserted { total += bytes }
                    }
                }
                sizes[layer] = size
            }
            counted[scope] = own
        }
        files.bytes.withLock { $0 = total }
        return sizes
    }
}
