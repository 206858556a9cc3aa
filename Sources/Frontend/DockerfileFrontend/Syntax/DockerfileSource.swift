internal import FoundationEssentials
internal import GoFormats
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

    /// Returns the file's text; a lone CR ends a line only in a file without LF, because a heredoc may need it.
    func text() throws(DockerfileError) -> String {
        let text: String
        do { text = try TextFile.text(of: bytes, named: filename) } catch { throw DockerfileError(error) }
        return bytes.contains(UInt8(ascii: "\n")) ? text : text.replacing("\r", with: "\n")
    }
}
