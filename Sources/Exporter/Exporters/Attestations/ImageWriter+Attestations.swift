internal import Interfaces
internal import ContentStore
internal import ImageSource
internal import OCI
internal import Snapshots

extension ImageWriter {
    /// Ties the statements of a platform to its image; nil when there are none.
    func attest(
        _ part: AssembledImage.Part, _ item: ExportInput.Item, of input: ExportInput, names: [Reference]
    ) async throws -> AssembledImage.Attested? {
        guard !item.statements.isEmpty else { return nil }
        let named = names.map {
            StatementDraft.Named(PackageURL(of: $0, platform: item.platform).description, part.manifest.digest)
        }
        var statements: [Descriptor] = []
        for draft in item.statements {
            try await require(draft.predicate, origins: [])
            var predicate = try content.read(draft.predicate.digest)
            if draft.isCoreSBOM, draft.predicateType == StatementDraft.spdx {
                let layers = SBOMLayers(tree: try loader.snapshots.tree(of: item.chain), chain: item.chain, blobs: part.layers)
                predicate = layers.added(to: predicate)
            }
            if draft.predicateType.hasPrefix(StatementDraft.provenance) {
                predicate = StepLayers(chain: item.chain, blobs: part.layers).added(to: predicate)
            }
            let bytes = draft.statement(predicate, about: named).compact
            statements.append(
                AttestationManifest.layer(
                    try content.put(bytes), size: bytes.count, predicateType: draft.predicateType))
        }
        let attestation = AttestationManifest(
            image: part.manifest, statements: statements,
            isArtifact: try input.flag("oci-artifact", default: true))
        _ = try content.put(attestation.config)
        let text = attestation.document.indented
        let digest = try content.put(text)
        progress(.done("exporting attestation manifest \(digest)"))
        return AssembledImage.Attested(
            manifest: attestation.descriptor(digest, size: text.count), config: attestation.configDescriptor,
            statements: statements)
    }
}
