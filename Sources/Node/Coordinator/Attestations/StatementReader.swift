internal import ClusterModel
internal import ContentStore
internal import Exporters
internal import Interfaces
internal import OCI
internal import Snapshots

/// Reads a result's attestations and turns them into draft statements, which exporters complete.
struct StatementReader: Sendable {
    /// The largest attestation file, as in BuildKit.
    static let fileBytesMax: Int64 = 40 << 20
    /// The limit for all statements of one platform together.
    static let totalBytesMax: Int64 = 256 << 20
    /// The most statements per platform.
    ///
    /// Each is a layer of a manifest, which registries limit to 4 MiB.
    static let statementsMax = 256
    /// Only the node may attest provenance.
    private static let provenance = "https://slsa.dev/provenance/"

    let build: Build

    /// Returns the trees with their statements.
    func add(_ result: BuildResult, to trees: [Build.Tree]) async throws -> [Build.Tree] {
        guard !result.attestations.isEmpty else { return trees }
        let platforms = try ResultPlatforms(result.metadata).entries
        var stated = trees
        for index in stated.indices {
            let id = result.isMultiPlatform ? stated[index].platform : platforms[0].id
            stated[index].statements = try await drafts(of: result.attestations[id] ?? [])
        }
        return stated
    }

    private func drafts(of attestations: [Attestation]) async throws -> [StatementDraft] {
        var drafts: [StatementDraft] = []
        var bytes: Int64 = 0
        for attestation in attestations {
            for draft in try await read(attestation) {
                bytes += draft.predicate.size
                guard drafts.count < Self.statementsMax, bytes <= Self.totalBytesMax else {
                    throw BuildError(
                        "the attestations of a platform exceed \(Self.statementsMax) statements or "
                            + "\(Self.totalBytesMax >> 20) MiB; attest less, or build with --sbom=false")
                }
                drafts.append(draft)
            }
        }
        // Consumers take the first SBOM to be that of the image.
        return drafts.filter(\.isCoreSBOM) + drafts.filter { !$0.isCoreSBOM }
    }

    private func read(_ attestation: Attestation) async throws -> [StatementDraft] {
        switch attestation.contents {
        case .bytes(let bytes):
            guard bytes.count <= Self.fileBytesMax else {
                throw BuildError("\(attestation.path) exceeds \(Self.fileBytesMax) bytes")
            }
            return [try draft(attestation, attestation.path, bytes)]
        case .tree(let reference) where attestation.kind == .inToto:
            guard !attestation.predicateType.hasPrefix(Self.provenance) else {
                throw BuildError("frontend may not set provenance attestations")
            }
            guard !attestation.path.isEmpty else { throw BuildError("attestation does not have set path") }
            let bytes = try await build.reading(reference) { try Self.file(attestation.path, $0, $1) }
            return [try draft(attestation, attestation.path, bytes)]
        case .tree(let reference):
            return try await build.reading(reference) { try bundle(attestation, $0, $1) }
        }
    }

    /// Reads the statements in a directory, sorted by name.
    private func bundle(
        _ bundle: Attestation, _ reader: ResultReader, _ chain: LayerChain
    ) throws -> [StatementDraft] {
        let directory = bundle.path.isEmpty ? "/" : bundle.path
        let files = try reader.list(directory, pattern: nil, of: chain)
        guard files.count <= Self.statementsMax else {
            throw BuildError(
                "attestation bundle \(directory) has \(files.count) files, more than \(Self.statementsMax)")
        }
        return try files.map { file in
            let path = (directory.hasSuffix("/") ? directory : directory + "/") + file.path
            let statement = try InTotoStatement(Self.file(path, reader, chain), path: path)
            guard bundle.predicateType.isEmpty || statement.predicateType == bundle.predicateType else {
                throw BuildError(
                    "bundle entry \(statement.predicateType) does not match required predicate type "
                        + "\(bundle.predicateType) (\(path))")
            }
            guard !statement.predicateType.hasPrefix(Self.provenance) else {
                throw BuildError("frontend may not bundle provenance attestations")
            }
            var attestation = bundle
            attestation.predicateType = statement.predicateType
            attestation.subjects = statement.subjects
            return try draft(attestation, path, statement.predicate)
        }
    }

    private static func file(_ path: String, _ reader: ResultReader, _ chain: LayerChain) throws -> [UInt8] {
        try reader.readFile(
            path, range: nil, bytesMax: fileBytesMax,
            remedy: "let the scanner or frontend write a smaller attestation, or build with --sbom=false", of: chain)
    }

    private func draft(_ attestation: Attestation, _ path: String, _ text: [UInt8]) throws -> StatementDraft {
        let predicate = try InTotoStatement.predicate(text, path: path)
        let name = path.split(separator: "/").last.map(String.init) ?? ""
        let core = attestation.metadata["sbom-core"].map { String(decoding: $0, as: UTF8.self) }
        return StatementDraft(
            name: name, predicateType: attestation.predicateType,
            predicate: Descriptor(
                mediaType: "application/json", digest: try build.node.blobs.put(predicate), size: Int64(predicate.count)
            ),
            subjects: attestation.subjects, isInlineOnly: attestation.isInlineOnly,
            isCoreSBOM: core != nil && name.prefix { $0 != "." } == core ?? "")
    }
}
