package import LLB
package import OCI

/// The result of the Dockerfile frontend, before any step runs.
package struct FrontendOutput: Sendable {
    /// One platform's image.
    package struct PlatformResult: Sendable {
        /// The key of the result, such as `linux/amd64`.
        package var id: String
        package var platform: Platform
        /// An empty definition is scratch.
        package var definition: Pb_Definition
        /// Image config as JSON.
        package var config: [UInt8]
        /// Config of the base image of the target stage.
        package var baseConfig: [UInt8]?
        /// SOURCE_DATE_EPOCH in seconds since 1970, if set.
        package var epoch: Int64?
        /// The snapshots that an SBOM covers in addition to the result.
        package var scanTargets = ScanTargets()
    }

    /// The results in the order of the requested platforms; empty for subrequests.
    package var results: [PlatformResult]
    /// Whether the result has the `refs` form.
    package var isMultiPlatform: Bool
    /// BuildKit's result metadata.
    package var metadata: [String: [UInt8]]
    package var warnings: [FrontendWarning]
}

/// A lint warning in the form that BuildKit's clients display.
package struct FrontendWarning: Hashable, Sendable {
    /// Vertex that read the Dockerfile.
    package var vertex: Digest
    /// `Rule: message (line N)`.
    package var short: String
    package var detail: String
    package var url: String
    package var source: DockerfileSource
    package var lines: [LineRange]
}
