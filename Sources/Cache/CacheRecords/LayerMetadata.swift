package import OCI

/// What a node remembers of a layer beside its content, for `du` and `prune`.
package struct LayerMetadata: Hashable, Sendable {
    /// What made a layer, in BuildKit's words.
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
    /// Uses that were noted: those of one result within a minute count once.
    package var uses: Int64
    package var kind: Kind
    /// What made it, in words; empty when nobody knows.
    package var text: String
    /// The layer below, when it was made.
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
