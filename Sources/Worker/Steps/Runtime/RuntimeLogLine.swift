internal import FoundationEssentials

/// A line that an OCI runtime writes with `--log-format json`.
struct RuntimeLogLine: Decodable {
    let msg: String

    /// Returns the message of a line, or the line itself if it is not JSON.
    static func message(_ line: Substring) -> String {
        (try? JSONDecoder().decode(RuntimeLogLine.self, from: Data(line.utf8)))?.msg ?? String(line)
    }
}
