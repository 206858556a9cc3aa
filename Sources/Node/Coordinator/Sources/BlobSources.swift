internal import ImageSource
internal import LLB
internal import OCI
internal import Interfaces
internal import Solver

/// Brings single blobs here: `docker-image+blob://REPOSITORY@DIGEST`, `oci-layout+blob://STORE@DIGEST`.
struct BlobReception: Sendable {
    let images: RegistryImageSource
    let layouts: OCILayoutSource

    /// Receives the blob from a registry, or from the client's layout `store`, into the content store.
    func receive(
        _ identifier: String, store: String, _ session: (any ClientSession)?,
        _ progress: @escaping OperationContext.Progress
    ) async throws -> Digest {
        let name = identifier.split(separator: "://", maxSplits: 1).last.map(String.init) ?? ""
        guard let digest = Reference.layoutDigest(name) else {
            throw VertexFailure("\(identifier) needs a digest after @")
        }
        if identifier.hasPrefix("oci-layout") {
            guard let session else { throw VertexFailure("\(identifier) needs a client session") }
            let blobs = SessionBlobs(session.contentStore("oci:" + store), name: identifier)
            try await layouts.receive(digest, from: blobs, progress: progress)
        } else {
            try await images.receive(
                digest, of: try Reference(parsing: name), credentials: SessionCredentials(session), progress: progress)
        }
        return digest
    }
}

/// Single blobs as files.
extension SourceIdentification {
    func blob(
        _ source: Pb_SourceOp, _ reader: SourceReader, _ progress: @escaping OperationContext.Progress
    ) async throws -> SourceIdentity {
        let digest = try await BlobReception(images: images, layouts: layouts).receive(
            source.identifier, store: source.attrs["oci.store"] ?? "", reader.owner, progress)
        let attributes = try HTTPAttributes(attributes: source.attrs)
        let file = HTTPFile(
            digest: digest,
            filename: HTTPFile.name(attribute: attributes.filename, disposition: nil, url: "file:///" + digest.hex),
            mode: attributes.mode, uid: attributes.uid, gid: attributes.gid)
        let chain = try await kept(for: reader, progress) { try await downloads.tree(of: file) }
        return try contentIdentity(of: chain, kind: "http")
    }
}
