internal import Foundation
package import Interfaces
package import OCI
package import Registry

extension RegistryImageSource {
    /// The maximum total size of a chain's documents, which are sent to the client in one message.
    private static let chainBytesMax = 12 << 20
    /// The maximum number of documents in a chain; each needs a registry request.
    private static let chainDocumentsMax = 256
    /// The artifact types of attestation signatures, in order of preference.
    private static let signatureTypes = [
        "application/vnd.dev.sigstore.bundle.v0.3+json", "application/vnd.dev.cosign.artifact.sig.v1+json",
    ]

    /// Returns an image's attestations for `platform`, including the statements with the given predicate types.
    ///
    /// An image without an index has no attestations.
    package func attestationChain(
        of reference: Reference, platform: Platform, mode: ImageResolveMode, predicateTypes: Set<String>,
        credentials: any CredentialSource
    ) async throws -> AttestationChain {
        try await Self.wrappingErrors(reference) {
            let access = access(reference, credentials)
            let savedImage = try await openSaved(reference, credentials)
            let root = if let savedImage { savedImage.root } else { try await self.root(mode, access) }
            // Nothing can be attached to a saved image.
            func referrers(of digest: Digest) async throws -> [Descriptor] {
                savedImage == nil ? try await access.repository.referrers(of: digest) : []
            }
            guard ImageDocument.indexTypes.contains(root.mediaType) else {
                return AttestationChain(root: root.digest, image: root.digest)
            }
            var (size, count) = (0, 0)
            func read(_ descriptor: Descriptor) async throws -> AttestationChain.Blob {
                let bytes = try await loader.document(
                    descriptor, from: savedImage ?? access.provider, access: savedImage == nil ? access.blobs : nil)
                size += bytes.count
                count += 1
                guard size <= Self.chainBytesMax, count <= Self.chainDocumentsMax else {
                    throw ImageError.malformed(
                        reference.description, root.digest,
                        "its attestations exceed \(Self.chainBytesMax) bytes or \(Self.chainDocumentsMax) documents")
                }
                return AttestationChain.Blob(descriptor: descriptor, bytes: bytes)
            }
            let top = try await read(root)
            var indexes = [top]
            let index = try await Self.decode(ImageIndex.self, top, of: reference).flattened(for: platform) {
                let nested = try await read($0)
                indexes.append(nested)
                return try Self.decode(ImageIndex.self, nested, of: reference)
            }
            guard let image = index.manifest(for: platform) else {
                throw ImageError.noPlatform(reference.description, platform, offered: index.platforms)
            }
            var chain = AttestationChain(root: root.digest, image: image.digest)
            chain.blobs = indexes
            var attestations = AttestationStorage.entry(about: image.digest, in: index)
            if attestations == nil, AttestationStorage.usesReferrers(index) {
                attestations = try await referrers(of: image.digest).first(where: AttestationStorage.isProvenance)
            }
            guard let attestations else { return chain }
            let manifest = try await read(attestations)
            chain.attestations = attestations.digest
            chain.blobs.append(manifest)
            let signatures = try await referrers(of: attestations.digest)
            let signature = Self.signatureTypes.lazy.compactMap { type in
                signatures.first { $0.artifactType == type }
            }.first
            if let signature {
                let signed = try await read(signature)
                chain.signature = signature.digest
                chain.blobs.append(signed)
                for layer in try Self.decode(ImageManifest.self, signed, of: reference).layers {
                    chain.blobs.append(try await read(layer))
                }
            }
            for layer in try Self.decode(ImageManifest.self, manifest, of: reference).layers {
                guard let type = AttestationStorage.predicateType(of: layer), predicateTypes.contains(type) else {
                    continue
                }
                chain.blobs.append(try await read(layer))
            }
            return chain
        }
    }

    private static func decode<Value: Decodable>(
        _ type: Value.Type, _ blob: AttestationChain.Blob, of image: Reference
    ) throws(ImageError) -> Value {
        do { return try JSONDecoder().decode(type, from: Data(blob.bytes)) } catch {
            throw .malformed(image.description, blob.descriptor.digest, "\(error)")
        }
    }
}
