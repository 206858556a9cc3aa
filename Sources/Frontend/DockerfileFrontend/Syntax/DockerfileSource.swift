internal import FoundationEssentials
package import LLB

/// The name and content of a Dockerfile.
package struct DockerfileSource: Hashable, Sendable {
    package var filename: String
    package var bytes: [UInt8]
    /// The definition that loads the file.
    package var definition: Pb_Definition

    /// The file as graphs, errors and warnings describe it.
    package var info: Pb_SourceInfo {
        var info = Pb_SourceInfo()
        info.filename = filename
        info.data = Data(bytes)
        info.definition = definition
        info.language = "Dockerfile"
        return info
    }
}
