internal import GoFormats
package import OCI

/// The SBOM that a build requests with `attest:sbom`: the generator image and its parameters.
package struct SBOMRequest: Hashable, Sendable {
    /// BuildKit's default generator.
    private static let standardGenerator = "docker/buildkit-syft-scanner:stable-1"
    private static let names = ["attest:sbom", "build-arg:BUILDKIT_ATTEST_SBOM"]

    package var generator: Reference
    /// Passed to the generator as `BUILDKIT_SCAN_NAME` variables.
    package var parameters: [String: String] = [:]

    /// Parses the attributes of a build.
    ///
    /// Returns nil if no SBOM is requested.
    package init?(_ attributes: [String: String]) throws(DockerfileError) {
        guard let text = Self.names.lazy.compactMap({ attributes[$0] }).first else { return nil }
        var generator = Self.standardGenerator
        for field in text.isEmpty ? [] : try RunMount.fields(of: text) {
            let pair = field.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false).map(String.init)
            let value = pair.count == 2 ? pair[1] : ""
            switch pair[0] {
            case "generator": generator = value
            case "type": continue  // Clients repeat the type.
            case "disabled" where GoBool.parse(value) == true: return nil
            default: parameters[pair[0]] = value
            }
        }
        guard !generator.isEmpty else {
            throw DockerfileError(.invalidAttribute, "sbom generator cannot be empty; set generator=IMAGE")
        }
        do { self.generator = try Reference(parsing: generator) } catch {
            throw DockerfileError(.invalidAttribute, "failed to parse sbom generator \(generator): \(error)")
        }
    }
}
