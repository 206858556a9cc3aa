package import OCI

/// One layer of a snapshot: a diff over its parent, identified by the digest of its canonical manifest.
package struct LayerDescriptor: Hashable, Sendable, Codable {
    /// The maximum size of a layer, 1 PiB, which equals `LayerManifest.contentBytesMax`.
    package static let bytesMax: Int64 = 1 << 50

    /// The layer's ID in the cluster: the digest of its encoded `LayerManifest`.
    ///
    /// Equal content has equal IDs.
    package var id: Digest
    /// The size of the layer's file content without holes, which is an upper bound for a pull.
    ///
    /// Values from peers and from disk are within 0...`bytesMax`.
    package var bytes: Int64
    /// Digest of the layer as an uncompressed OCI tar, once known.
    package var diffID: Digest?
    /// The compressed blob that the layer was imported from or last exported as.
    package var blob: Descriptor?
    /// The time at which the step that produced the layer ended, in nanoseconds since 1970.
    ///
    /// Nil for layers of images and local directories. Equal layers from two steps have different times.
    package var created: Int64?
    /// Whether only the blob is known, which is in a registry or a remote cache.
    ///
    /// No node stores a layer with such an ID, and the descriptor is neither recorded nor sent to peers.
    package private(set) var isLazy = false

    private enum CodingKeys: CodingKey { case id, bytes, diffID, blob, created }

    package init(id: Digest, bytes: Int64, diffID: Digest? = nil, blob: Descriptor? = nil) {
        self.id = id
        self.bytes = bytes
        self.diffID = diffID
        self.blob = blob
    }

    /// Describes a layer that has not been downloaded.
    package init(lazy blob: Descriptor, diffID: Digest) {
        self.init(id: Digest.of("lazy \(blob.digest) \(diffID)".utf8), bytes: 0, diffID: diffID, blob: blob)
        isLazy = true
    }

    /// Decodes a stored layer.
    ///
    /// An out-of-range size is clamped: it only estimates the cost of a pull, and an undecodable record could be
    /// neither listed nor pruned.
    package init(from decoder: any Decoder) throws {
        let fields = try decoder.container(keyedBy: CodingKeys.self)
        id = try fields.decode(Digest.self, forKey: .id)
        bytes = min(max(0, try fields.decode(Int64.self, forKey: .bytes)), Self.bytesMax)
        diffID = try fields.decodeIfPresent(Digest.self, forKey: .diffID)
        blob = try fields.decodeIfPresent(Descriptor.self, forKey: .blob)
        created = try fields.decodeIfPresent(Int64.self, forKey: .created)
    }
}

extension Sequence<LayerDescriptor> {
    /// The total size of the layers, saturating at `Int64.max`.
    ///
    /// The sizes may come from a peer, so an overflow must not crash the process.
    package var totalBytes: Int64 {
        reduce(0) { sum, layer in
            let (next, overflow) = sum.addingReportingOverflow(layer.bytes)
            return overflow ? .max : next
        }
    }
}

/// A snapshot as its layers, lowest first.
///
/// An empty chain is scratch.
package struct LayerChain: Hashable, Sendable, Codable {
    package var layers: [LayerDescriptor]

    package init(_ layers: [LayerDescriptor] = []) { self.layers = layers }

    package static let scratch = LayerChain()
    /// The number of layers that overlayfs can stack.
    package static let layersMax = 500

    /// Whether some of the layers are lazy.
    package var isLazy: Bool { layers.contains(where: \.isLazy) }

    /// The layers that nodes store.
    package var withoutLazyLayers: LayerChain { LayerChain(layers.filter { !$0.isLazy }) }

    /// The total size of the layers, saturating at `Int64.max`.
    package var bytes: Int64 { layers.totalBytes }

    /// The chain's ID, which is the same for equal layer sequences on every node.
    package var id: Digest { Digest.of(layers.flatMap(\.id.bytes)) }

    /// Returns the lowest layers if they have these diff IDs; nil if one differs or is unknown.
    package func beginning(with diffIDs: [Digest?]) -> LayerChain? {
        guard diffIDs.count <= layers.count, zip(layers, diffIDs).allSatisfy({ $1 != nil && $0.diffID == $1 }) else {
            return nil
        }
        return LayerChain(Array(layers.prefix(diffIDs.count)))
    }

    /// Returns the chain with these times for its layers; see `LayerDescriptor.created`.
    package func created(at times: [Int64?]) -> LayerChain {
        var chain = self
        for (index, time) in zip(layers.indices, times) { chain.layers[index].created = time }
        return chain
    }

    /// Returns the chain with one more layer on top.
    package func appending(_ layer: LayerDescriptor) -> LayerChain { LayerChain(layers + [layer]) }
}

/// Work needs more of a lazy layer than it can get; it is repeated once the result has been loaded or built again.
package struct LazyLayerError: Error {
    package init() {}
}

extension [LayerChain?] {
    /// The layers of all outputs of an operation, in order; a shared layer appears once per output.
    package var layers: [LayerDescriptor] { compactMap(\.self).flatMap(\.layers) }
}
