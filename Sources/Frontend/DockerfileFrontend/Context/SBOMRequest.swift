internal import GoFormats
package import OCI

/// The SBOM that a build asks for by `attest:sbom`: which image makes it, and with which parameters.
package struct SBOMRequest: Hashable, Sendable {
    /// What BuildKit's clients get unless they name another one.
    private static let standardGenerator = "docker/buildkit-syft-scanner:stable-1"
    private static let names = ["attest:sbom", "build-arg:BUILDKIT_ATTEST_SBOM"]

    package var generator: Reference
    /// Given to the generator as `BUILDKIT_SCAN_NAME`.
    package var parameters: [String: String] = [:]

    /// Reads the attributes of a build; nil when it asks for none.
    package init?(_ attributes: [String: String]) throws(DockerfileError) {
        guard let text = Self.names.lazy.compactMap({ attributes[$0] }).first else { return nil }
        var generator = Self.standardGenerator
        for field in text.isEmpty ? [] : try RunMount.fields(of: text) {
            let pair = field.split(separator: "=", maxSplits: 1, omittingEmptySubsequences: false).map(String.init)
            let value = pair.count == 2 ? pair[1] : ""
            switch pair[0] {
            case "generator": generator = value
            case "type": continue  // Clients repeat it here.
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
