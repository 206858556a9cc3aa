internal import ImageSource
internal import LLB
internal import OCI
internal import Interfaces

extension SourceMetadata {
    /// Finds out what only those ask for who check signatures: an image's attestations, another hash of a download.
    func addEvidence(
        for query: SourceQuery, to resolved: inout ResolvedSource, session: (any ClientSession)?
    ) async throws {
        let source = query.source
        if let types = query.attestedTypes, let name = source.imageName {
            let mode = query.resolveMode.isEmpty ? source.attrs["image.resolvemode"] : query.resolveMode
            let chain = try await images.attestationChain(
                of: try Reference(parsing: name), platform: query.platform ?? .host,
                mode: ImageResolveMode(attribute: mode), predicateTypes: types,
                credentials: SessionCredentials(session))
            // A tag can have moved since: what is attested of another image must not speak for this one.
            guard chain.root == resolved.digest else {
                throw BuildError(
                    "attestation chain root digest \(chain.root) does not match image digest "
                        + "\(resolved.digest?.description ?? "none"): \(name) has changed meanwhile; build again")
            }
            resolved.attestations = chain
        }
        if let request = query.hashRequest, source.isHTTP {
            // A checksum in the definition was believed so far; the bytes themselves are needed now.
            let file = try await downloads.resolve(
                source.identifier, attributes: try HTTPAttributes(attributes: source.attrs),
                context: OperationContext(session: session))
            resolved.digest = file.digest
            resolved.filename = file.filename
            resolved.modified = file.modified
            resolved.hash = try await downloads.hash(of: file, as: request)
        }
    }

}
