package import OCI

/// One layer of a snapshot: a diff over its parent, identified by the digest of its canonical manifest.
package struct LayerDescriptor: Hashable, Sendable, Codable {
    /// The maximum size of a layer, 1 PiB, which equals `LayerManifest.contentBytesMax`.
    package static let bytesMax: Int64 = 1 << 50

    /// The layer's ID in the cluster: the digest of its encoded `LayerManifest`.
    ///
    /// Equal content has equal IDs.
    package var id: Digest
    /// The size of the layer's file content, which is an upper bound for a pull.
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

    package init(id: Digest, bytes: Int64, diffID: Digest? = nil, blob: Descriptor? = nil) {
        self.id = id
        self.bytes = bytes
        self.diffID = diffID
        self.blob = blob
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

    /// Returns the chain with one more layer on top.
    package func appending(_ layer: LayerDescriptor) -> LayerChain { LayerChain(layers + [layer]) }
}

extension [LayerChain?] {
    /// The layers of all outputs of an operation, in order; a shared layer appears once per output.
    package var layers: [LayerDescriptor] { compactMap(\.self).flatMap(\.layers) }
}
