internal import LLB
internal import Interfaces

/// Builds that want the defaults of an earlier BuildKit.
extension Export {
    /// Refuses exporters that the release did not have, and says what else is not as it was.
    func checkCompatibility(of exporters: [ExporterRequest]) throws(BuildError) {
        let version = build.request.compatibility
        try version.check(exporters)
        // It let everybody write the files of repositories.
        guard version == .release0_13, build.graphs.values.contains(where: \.hasRepositories) else { return }
        build.progress.warn(
            "reading the compatibility-version",
            "files of git repositories have mode 0644, not 0666 as with compatibility-version \(version.rawValue); "
                + "where the digest of the image counts, set their modes with COPY --chmod")
    }

    /// The exporter with the release's defaults.
    func compatible(_ exporter: ExporterRequest, for result: BuildResult) -> ExporterRequest {
        let hasAttestations = result.attestations.values.contains { !$0.isEmpty }
        return ExporterRequest(
            type: exporter.type,
            attributes: build.request.compatibility.attributes(of: exporter, hasAttestations: hasAttestations))
    }
}

extension DefinitionGraph {
    fileprivate var hasRepositories: Bool {
        vertices.contains { vertex in
            if case .source(let source) = vertex.operation.op { source.identifier.hasPrefix("git://") } else { false }
        }
    }
}
