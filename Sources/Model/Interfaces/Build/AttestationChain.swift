package import OCI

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
