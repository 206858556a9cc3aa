package import OCI

/// What somebody states about a platform's tree, such as its provenance or its SBOM; exported beside the tree.
package struct Attestation: Sendable {
    /// How its contents are to be read.
    package enum Kind: Sendable, Hashable {
        /// `contents` is the predicate of one in-toto statement.
        case inToto
        /// `path` is a directory of whole in-toto statements, one a file.
        case bundle
    }

    /// Where its bytes are.
    package enum Contents: Sendable {
        case bytes([UInt8])
        /// In the tree of a reference, which need not be evaluated yet, at `path`.
        case tree(BuildReference)
    }

    /// What a statement is about.
    package enum Subject: Sendable, Hashable {
        /// The exported image or files themselves; a name is given beside theirs.
        case exported(name: String)
        /// Digests in hexadecimal digits by the name of their algorithm, such as `sha256`.
        case named(String, digests: [String: String])
    }

    package var kind: Kind
    /// In-toto's name of the predicate's form; of a bundle: what all its statements have to have, unless empty.
    package var predicateType: String
    package var contents: Contents
    /// The path in the tree; its last component names the file in directories and archives, as `provenance.json`.
    package var path: String
    /// None mean the exported image or files.
    package var subjects: [Subject]
    /// Keys of BuildKit's attestation metadata: `reason`, `inline-only`, `sbom-core`.
    package var metadata: [String: [UInt8]]

    package init(
        kind: Kind = .inToto, predicateType: String, contents: Contents, path: String, subjects: [Subject] = [],
        metadata: [String: [UInt8]] = [:]
    ) {
        self.kind = kind
        self.predicateType = predicateType
        self.contents = contents
        self.path = path
        self.subjects = subjects
        self.metadata = metadata
    }

    /// Whether it belongs only in images that are stored or pushed, not in files that go to the client.
    package var isInlineOnly: Bool { metadata["inline-only"] == Array("true".utf8) }
}

/// The documents by which a client checks what is attested about an image: index, attestations, signature.
package struct AttestationChain: Sendable {
    /// One document, byte for byte.
    package struct Blob: Sendable {
        package var descriptor: Descriptor
        package var bytes: [UInt8]

        package init(descriptor: Descriptor, bytes: [UInt8]) {
            self.descriptor = descriptor
            self.bytes = bytes
        }
    }

    /// The image's index.
    package var root: Digest
    /// The manifest for the platform; it is not among the blobs, as its digest is enough.
    package var image: Digest
    /// Nil when nothing is attested.
    package var attestations: Digest?
    /// What signs the attestations, if anything does.
    package var signature: Digest?
    package var blobs: [Blob] = []

    package init(root: Digest, image: Digest) {
        self.root = root
        self.image = image
    }
}
