internal import Files
internal import Glibc
package import OCI
internal import Transfer

/// The layers on this node with their sizes, kept up with every change: what is asked of all of them together, such as
/// with each load report, must not read the disk.
struct LayerInventory: Sendable {
    /// Layers in whose chunk indexes a pull looks: an earlier version of what is pulled was made or used lately, and each
    /// index costs an open file.
    static let recentMax = 1_024

    /// Content bytes; nil until somebody has read the manifest.
    private var sizes: [Digest: Int64?] = [:]
    /// Of the layers whose size is known.
    private(set) var bytes: Int64 = 0
    /// Latest last; may name layers that are gone, and one twice.
    private var latest: [Digest] = []

    var count: Int { sizes.count }

    /// Layers that are there, of unknown size unless they are known.
    mutating func found(_ layers: [Digest]) {
        let new = layers.filter { sizes[$0] == nil }
        for layer in new { sizes.updateValue(nil, forKey: layer) }
        for layer in new.suffix(Self.recentMax) { touch(layer) }
    }

    func unknown(of layers: [Digest]) -> [Digest] { layers.filter { sizes[$0] == nil } }

    /// Layers that should be there and are not among `found`.
    func missing(in found: [Digest]) -> Set<Digest> { Set(sizes.keys).subtracting(found) }

    /// A layer has come, or its size is known now.
    mutating func add(_ layer: Digest, bytes size: Int64) {
        let known = sizes.updateValue(size, forKey: layer)
        if known == nil { touch(layer) }
        bytes += size - ((known ?? nil) ?? 0)
    }

    /// Tells the size of a layer if it is here; those that are told last count as made last.
    mutating func setSize(of layer: Digest, bytes size: Int64) {
        guard let known = sizes[layer], known == nil else { return }
        add(layer, bytes: size)
        touch(layer)
    }

    mutating func remove(_ layer: Digest) {
        guard let known = sizes.removeValue(forKey: layer) else { return }
        bytes -= known ?? 0
    }

    /// The content bytes of a layer; nil when it is not here or nobody has asked before.
    func size(of layer: Digest) -> Int64? { sizes[layer] ?? nil }

    /// Notes that a layer was made or used.
    mutating func touch(_ layer: Digest) {
        guard latest.last != layer else { return }
        latest.append(layer)
        if latest.count > 2 * Self.recentMax { latest.removeFirst(Self.recentMax) }
    }

    /// The layers that were made or used last, latest first, each once.
    var recent: [Digest] {
        var seen: Set<Digest> = []
        return latest.reversed().filter { sizes[$0] != nil && seen.insert($0).inserted }
    }

    /// Layers whose size nobody knows, in digest order.
    var unsized: [Digest] { sizes.filter { $0.value == nil }.keys.sorted() }
}

/// How much there is.
extension SnapshotStore {
    /// Bytes of content of a layer, without metadata.
    package func bytes(of layer: Digest) throws -> Int64 {
        if let known = withInventory({ $0.size(of: layer) }) { return known }
        let bytes = try manifest(of: layer).contentBytes
        withInventory { $0.setSize(of: layer, bytes: bytes) }
        return bytes
    }

    /// Bytes of the disk that a layer takes, with all that belongs to it; its share of files that other layers have too.
    ///
    /// Reads the whole layer the first time, and later on only if it shares files.
    package func diskBytes(of layer: Digest) -> Int64 { TreeDiskUsage.cachedBytes(directory(of: layer).path) }

    /// Notes that files of a layer have got names in another tree, with which it shares their bytes from now on.
    package func invalidateDiskUsage(to layer: Digest) { TreeDiskUsage.invalidate(directory(of: layer).path) }

    /// Layers on this node, and the bytes of content of those whose size is known; reads nothing.
    package var totals: (layers: Int, bytes: Int64) { withInventory { ($0.count, $0.bytes) } }

    /// Tells the sizes of layers, in the order in which they were made, so that their manifests need not be read.
    package func setSizes(_ sizes: [(layer: Digest, bytes: Int64)]) {
        withInventory { inventory in
            for (layer, bytes) in sizes { inventory.setSize(of: layer, bytes: bytes) }
        }
    }

    /// Compares what is known of the layers with the disk; returns those of unknown size.
    package func recount() throws -> [Digest] {
        let found = try list()
        return withInventory { inventory in
            // One that came or went meanwhile: the disk has the last word.
            for layer in inventory.missing(in: found) where !contains(layer) { inventory.remove(layer) }
            inventory.found(inventory.unknown(of: found).filter(contains))
            return inventory.unsized
        }
    }

    /// When the layer came to this node, in Unix seconds; nil when it is not here.
    package func created(_ layer: Digest) -> Int64? {
        // Its root directory has the time that belongs to the layer.
        var status = stat()
        return stat(directory(of: layer).manifestPath, &status) == 0 ? Int64(status.st_mtim.tv_sec) : nil
    }
}
