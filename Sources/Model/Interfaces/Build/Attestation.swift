package import OCI

/// A statement about one platform's result, such as its provenance or SBOM.
///
/// It is exported with the result.
package struct Attestation: Sendable {
    /// The format of the contents.
    package enum Kind: Sendable, Hashable {
        /// `contents` is the predicate of one in-toto statement.
        case inToto
        /// `path` is a directory with one complete in-toto statement per file.
        case bundle
    }

    /// The location of the contents.
    package enum Contents: Sendable {
        case bytes([UInt8])
        /// At `path` in the snapshot of a reference, which may not be evaluated yet.
        case tree(BuildReference)
    }

    /// The subject of a statement.
    package enum Subject: Sendable, Hashable {
        /// The exported image or files, with an additional name.
        case exported(name: String)
        /// Hexadecimal digests by algorithm, such as `sha256`.
        case named(String, digests: [String: String])
    }

    package var kind: Kind
    /// The in-toto predicate type.
    ///
    /// For a bundle, the type that all statements must have, unless it is empty.
    package var predicateType: String
    package var contents: Contents
    /// The path in the snapshot.
    ///
    /// Its last component, such as `provenance.json`, names the file in local and tar exports.
    package var path: String
    /// Empty means the exported image or files.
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

    /// Whether it is included only in stored or pushed images, and not in files sent to the client.
    package var isInlineOnly: Bool { metadata["inline-only"] == Array("true".utf8) }
}

/// The documents that a client needs to verify an image's attestations: index, attestation manifest and signature.
package struct AttestationChain: Sendable {
    /// One document with its exact bytes.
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
    /// The platform's manifest.
    ///
    /// It is not among the blobs, because its digest is sufficient.
    package var image: Digest
    /// The attestation manifest; nil if there is none.
    package var attestations: Digest?
    /// The manifest of the attestations' signature; nil if they are unsigned.
    package var signature: Digest?
    package var blobs: [Blob] = []

    package init(root: Digest, image: Digest) {
        self.root = root
        self.image = image
    }
}
