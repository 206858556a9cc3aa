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
            let (key, value) = field.cut(at: "=")
            switch key {
            case "generator": generator = value ?? ""
            case "type": continue  // Clients repeat the type.
            case "disabled" where value.flatMap(GoBool.parse) == true: return nil
            default: parameters[key] = value ?? ""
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
