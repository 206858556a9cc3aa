internal import Foundation
internal import Interfaces

/// A stream of other nodes in a file, which a node shows beside its cluster: for measurements of clusters that nobody has.
///
/// The file has the lines of docs/how-to/dashboard.md. The lines before each `now` are played at that time of day.
package struct StreamRecording: Sendable {
    private var messages: [(time: Int64, source: String, bytes: [UInt8])] = []

    /// Reads the whole file.
    package init(path: String) throws {
        var timed = 0
        for line in [UInt8](try Data(contentsOf: URL(filePath: path))).split(separator: UInt8(ascii: "\n")) {
            guard line.first == UInt8(ascii: "@") else {
                if !messages.isEmpty { messages[messages.count - 1].bytes += line + [UInt8(ascii: "\n")] }
                continue
            }
            let words = String(decoding: line, as: UTF8.self).split(separator: " ").map(String.init)
            guard words.count == 3 else { continue }
            if words[2] == "now" {
                for index in timed..<messages.count { messages[index].time = Int64(words[1]) ?? 0 }
                timed = messages.count
            } else {
                messages.append((0, words[1], [words[2] == "more" ? 0 : 1]))
            }
        }
    }

    /// Gives `take` each message and its source, as a peer's stream would, until the end or until the task is cancelled.
    func play(_ take: ([UInt8], String) -> Void) async {
        for message in messages {
            let wait = max(0, message.time) - UnixTime.now() / 1_000_000
            if wait > 0, (try? await Task.sleep(for: .milliseconds(wait))) == nil { return }
            take(message.bytes, message.source)
        }
    }
}
