package import ContentStore
package import Interfaces
package import OCI
package import Registry

/// Fetches registry blobs through the cluster, so that each blob is pulled from the registry only once.
package protocol ImageSharing: Sendable {
    /// Fetches a blob into the content store, from a peer or else from the registry on behalf of the cluster.
    ///
    /// Throws the registry's error if no peer has the blob and the pull fails.
    func fetchBlob(_ blob: Descriptor, from source: SharedSource) async throws
    /// Returns a peer's resolution of a reference with a digest, for use while the registry is unavailable.
    ///
    /// Only resolutions that `reader` may use qualify.
    func resolutionFromPeers(of reference: Reference, to reader: ResolutionCache.Client) async -> Descriptor?
    /// Copies proofs to this node from the few peers that keep those about a blob or an image.
    func fetchProofs(_ wanted: [BlobProof], about subject: Digest) async
    /// Starts to send verified proofs to those peers.
    func shareProofs(_ verified: [BlobProof], about subject: Digest)
}

/// The registry and credentials from which a blob is pulled if no peer has it.
package struct SharedSource: Sendable {
    /// Any image of the repository.
    package var reference: Reference
    package var provider: any BlobProvider
    package var credentials: any CredentialSource
    package var progress: OperationContext.Progress

    package init(
        reference: Reference, provider: any BlobProvider, credentials: any CredentialSource,
        progress: @escaping OperationContext.Progress = { _ in }
    ) {
        self.reference = reference
        self.provider = provider
        self.credentials = credentials
        self.progress = progress
    }
}

/// A repository's blobs, fetched through the cluster.
struct SharedBlobs: BlobProvider {
    let source: SharedSource
    let sharing: any ImageSharing
    let loader: ImageLoader

    var name: String { source.provider.name }
    var layerAnnotations: [String: String] { source.provider.layerAnnotations }

    func document(_ descriptor: Descriptor, bytesMax: Int) async throws -> [UInt8] {
        // Documents are too small for progress reports.
        var quiet = source
        quiet.progress = { _ in }
        try await sharing.fetchBlob(descriptor, from: quiet)
        return try loader.content.read(descriptor.digest, maximum: Int64(bytesMax))
    }

    func read(_ descriptor: Descriptor, _ piece: @escaping @Sendable ([UInt8]) async throws -> Void) async throws {
        try await sharing.fetchBlob(descriptor, from: source)
        try await loader.content.reader(of: descriptor.digest).forEachPiece(piece)
    }
}
