internal import Files
internal import Glibc
package import OCI
internal import Synchronization
internal import Transfer

/// An in-memory list of this node's layers and their sizes, so that totals, as in load reports, need no disk access.
struct LayerInventory: Sendable {
    /// The number of recent layers whose chunk indexes a pull searches.
    ///
    /// An earlier version was probably used recently, and each index costs an open file.
    static let recentMax = 1_024

    /// The content size of each layer; nil until its manifest has been read.
    private var sizes: [Digest: Int64?] = [:]
    /// The total size of the layers whose size is known.
    private(set) var bytes: Int64 = 0
    /// The recently used layers, newest last; it may contain removed layers and duplicates.
    private var latest: [Digest] = []

    var count: Int { sizes.count }

    /// Adds layers that were found on disk; the sizes of new ones are unknown.
    mutating func found(_ layers: [Digest]) {
        let new = layers.filter { sizes[$0] == nil }
        for layer in new { sizes.updateValue(nil, forKey: layer) }
        for layer in new.suffix(Self.recentMax) { touch(layer) }
    }

    func unknown(of layers: [Digest]) -> [Digest] { layers.filter { sizes[$0] == nil } }

    /// Returns the listed layers that are not in `found`.
    func missing(in found: [Digest]) -> Set<Digest> { Set(sizes.keys).subtracting(found) }

    /// Adds a layer, or updates its size.
    mutating func add(_ layer: Digest, bytes size: Int64) {
        let known = sizes.updateValue(size, forKey: layer)
        if known == nil { touch(layer) }
        bytes += size - ((known ?? nil) ?? 0)
    }

    /// Sets the unknown size of an existing layer, and marks it as most recently used.
    mutating func setSize(of layer: Digest, bytes size: Int64) {
        guard let known = sizes[layer], known == nil else { return }
        add(layer, bytes: size)
        touch(layer)
    }

    mutating func remove(_ layer: Digest) {
        guard let known = sizes.removeValue(forKey: layer) else { return }
        bytes -= known ?? 0
    }

    /// Returns a layer's content size; nil if the layer is missing or its size is unknown.
    func size(of layer: Digest) -> Int64? { sizes[layer] ?? nil }

    /// Marks a layer as most recently used.
    mutating func touch(_ layer: Digest) {
        guard latest.last != layer else { return }
        latest.append(layer)
        if latest.count > 2 * Self.recentMax { latest.removeFirst(Self.recentMax) }
    }

    /// Returns the layers that were used last, newest first, without duplicates.
    func recent(_ count: Int = recentMax) -> [Digest] {
        var (seen, layers): (Set<Digest>, [Digest]) = ([], [])
        for layer in latest.reversed() where layers.count < count && sizes[layer] != nil && seen.insert(layer).inserted
        {
            layers.append(layer)
        }
        return layers
    }

    /// The layers of unknown size, in digest order.
    var unsized: [Digest] { sizes.filter { $0.value == nil }.keys.sorted() }
}

/// Disk usage.
extension SnapshotStore {
    /// Returns the content size of a layer, without metadata.
    package func bytes(of layer: Digest) throws -> Int64 {
        if let known = withInventory({ $0.size(of: layer) }) { return known }
        let bytes = try manifest(of: layer).dataBytes
        withInventory { $0.setSize(of: layer, bytes: bytes) }
        return bytes
    }

    /// Whether a layer's archive is many times as large as its `bytes`.
    package func isMostlyHoles(_ layer: Digest) throws -> Bool {
        try manifest(of: layer).contentBytes / 16 > bytes(of: layer)
    }

    /// The number of layers and the size of their content, without disk access.
    ///
    /// Shared files count once after the first call of `diskUsage`.
    package var totals: (layers: Int, bytes: Int64) {
        let stored = files.bytes.withLock { $0 ?? .max }
        return withInventory { ($0.count, min($0.bytes, stored)) }
    }

    /// Sets the sizes of layers, given in creation order, so that their manifests need not be read.
    package func setSizes(_ sizes: [(layer: Digest, bytes: Int64)]) {
        withInventory { inventory in
            for (layer, bytes) in sizes { inventory.setSize(of: layer, bytes: bytes) }
        }
    }

    /// Reconciles the inventory with the disk; returns the layers of unknown size.
    package func recount() throws -> [Digest] {
        let found = try list()
        return withInventory { inventory in
            // A layer may have been added or removed since the listing, so check the disk again.
            for layer in inventory.missing(in: found) where !contains(layer) { inventory.remove(layer) }
            inventory.found(inventory.unknown(of: found).filter(contains))
            return inventory.unsized
        }
    }

    /// Returns the time at which the layer was stored on this node, in Unix seconds; nil if it is missing.
    package func created(_ layer: Digest) -> Int64? {
        directory(of: layer).sealed?.seconds
    }
}
