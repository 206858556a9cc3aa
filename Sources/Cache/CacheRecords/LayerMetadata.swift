package import OCI

/// The metadata of a layer, for `du` and `prune`.
package struct LayerMetadata: Hashable, Sendable {
    /// The origin of a layer, named like BuildKit's record types.
    package enum Kind: String, Sendable {
        case regular
        case localSource = "source.local"
        case gitSource = "source.git.checkout"
    }

    /// Bytes of file content.
    package var bytes: Int64
    /// Unix time in seconds.
    package var created: Int64
    /// Unix time in seconds.
    package var lastUsed: Int64
    /// The number of recorded uses.
    ///
    /// Uses of one result within a minute count once.
    package var uses: Int64
    package var kind: Kind
    /// A description of what created the layer; empty if unknown.
    package var text: String
    /// The layer that was below this one when it was created.
    package var parent: Digest?

    package init(
        bytes: Int64, created: Int64, lastUsed: Int64? = nil, uses: Int64 = 0, kind: Kind = .regular, text: String = "",
        parent: Digest? = nil
    ) {
        self.bytes = bytes
        self.created = created
        self.lastUsed = lastUsed ?? created
        self.uses = uses
        self.kind = kind
        self.text = text
        self.parent = parent
    }
}
