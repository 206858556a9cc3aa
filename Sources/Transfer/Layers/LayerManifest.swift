internal import ClusterModel
internal import Glibc
package import OCI

/// The canonical description of a layer.
///
/// Equal content has the same manifest and ID on every node.
///
/// Entries are sorted bytewise by path, so parents precede their children. Every entry's parent is a directory of the
/// same layer or the implicit root.
package struct LayerManifest: Sendable {
    package static let formatVersion: UInt8 = 2
    /// Bounds the memory of a manifest from a peer.
    ///
    /// A full Linux distribution has about 200,000 entries.
    package static let entriesMax = 4_000_000
    /// Linux's PATH_MAX.
    package static let pathBytesMax = 4_095
    /// Linux's NAME_MAX.
    package static let nameBytesMax = 255
    /// Larger manifests are rejected before allocation.
    ///
    /// That of a full Linux distribution has about 25 MB.
    package static let encodedBytesMax = 256 << 20
    /// Linux's XATTR_SIZE_MAX and XATTR_LIST_MAX.
    package static let attributeBytesMax = 65_536
    package static let attributesMax = 1_024
    /// The maximum total file size, 1 PiB, which keeps sums from overflowing.
    package static let contentBytesMax: Int64 = 1 << 50
    /// Attributes with this prefix control overlayfs, so an untrusted layer must not contain them.
    package static let overlayAttributePrefix = Array("trusted.overlay.".utf8)

    package private(set) var entries: [LayerEntry]
    /// The layer's ID in the cluster: the digest of `encoded()`.
    package let id: Digest
    /// The total size of all files, not counting hard links.
    package let contentBytes: Int64
    /// The same without holes, which take no space on a node that pulls the layer.
    package let dataBytes: Int64
    /// The indices of whiteouts and opaque directories, which matter only on top of other layers.
    package let deletions: [Int]

    /// Creates a manifest from entries in any order.
    ///
    /// - Throws: `ManifestError` if an entry is invalid.
    package init(entries: [LayerEntry]) throws(ManifestError) {
        // Sorting the entries themselves would copy two for each comparison.
        let paths: [[UInt8]] = entries.map(\.path)
        let order: [Int] = paths.indices.sorted { paths[$0].lexicographicallyPrecedes(paths[$1]) }
        try self.init(sorted: order.map { entries[$0] }, id: nil)
    }

    /// Validates sorted entries; `id` is the digest of their encoding, if it is known.
    init(sorted entries: [LayerEntry], id: Digest?) throws(ManifestError) {
        (contentBytes, deletions) = try Self.check(entries)
        dataBytes = entries.reduce(0) { $0 + $1.kind.dataBytes }
        self.entries = entries
        self.id = id ?? Digest.of(Self.encode(entries))
    }

    /// Returns an equal manifest that uses the memory of `other` for the paths and contents that both have.
    package func sharingMemory(with other: LayerManifest) -> LayerManifest {
        var result = self
        var rest = other.entries[...]
        for (index, entry) in entries.enumerated() {
            rest = rest.drop { $0.path != entry.path && $0.path.lexicographicallyPrecedes(entry.path) }
            guard let known = rest.first, known.path == entry.path else { continue }
            rest.removeFirst()
            result.entries[index].path = known.path
            if known.kind == entry.kind { result.entries[index].kind = known.kind }
        }
        return result
    }

    /// Finds the entry at `path` by binary search.
    package func entry(at path: some RandomAccessCollection<UInt8>) -> LayerEntry? { entry(at: Array(path)) }

    /// Calls from other targets are not specialized, and a copy is cheaper than generic comparisons.
    package func entry(at path: [UInt8]) -> LayerEntry? { Self.find(path, in: entries[...]).map { entries[$0] } }

    /// Like `entry(at:)`, but faster for paths that are nearly in order; `next` is the index after the last entry found.
    package func entry(at path: [UInt8], trying next: inout Int) -> LayerEntry? {
        let isNext: Bool = next < entries.count && entries[next].path == path
        guard let index = isNext ? next : Self.find(path, in: entries[...]) else { return nil }
        next = index + 1
        return entries[index]
    }

    /// Returns the index of the first entry whose path is not before `path`.
    package func lowerBound(of path: [UInt8]) -> Int { Self.lowerBound(of: path, in: entries[...]) }

    static func lowerBound(of path: [UInt8], in entries: ArraySlice<LayerEntry>) -> Int {
        entries.partitioningIndex { !$0.path.lexicographicallyPrecedes(path) }
    }
}

extension [UInt8] {
    /// Compares like the generic method, which takes several times as long for the paths of a manifest.
    package func lexicographicallyPrecedes(_ other: [UInt8]) -> Bool {
        let order = memcmp(self, other, Swift.min(count, other.count))
        return order == 0 ? count < other.count : order < 0
    }
}

extension LayerManifest: Hashable {
    package static func == (left: LayerManifest, right: LayerManifest) -> Bool { left.id == right.id }
    package func hash(into hasher: inout Hasher) { hasher.combine(id) }
}
