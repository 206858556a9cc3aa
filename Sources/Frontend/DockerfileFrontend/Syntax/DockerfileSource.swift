package import LLB

/// The name and content of a Dockerfile.
package struct DockerfileSource: Hashable, Sendable {
    package var filename: String
    package var bytes: [UInt8]
    /// The definition that loads the file.
    package var definition: Pb_Definition
}
