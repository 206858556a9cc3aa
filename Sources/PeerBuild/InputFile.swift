internal import Foundation
internal import GoFormats
internal import TextFiles

/// The text of a command's file, or of its standard input for `-`.
struct InputFile: Sendable {
    /// For messages.
    let name: String
    let text: String

    init(_ path: String) throws {
        name = path == "-" ? "standard input" : path
        guard path == "-" else {
            text = try TextFile.read(path)
            return
        }
        text = try TextFile.text(of: Array(try FileHandle.standardInput.readToEnd() ?? Data()), named: name)
    }
}
