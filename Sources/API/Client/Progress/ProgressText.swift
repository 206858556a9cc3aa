internal import Foundation
internal import GoFormats
internal import LLB
internal import Protos
internal import SwiftProtobuf

/// Formats numbers and statuses as `docker build` does.
enum ProgressText {
    /// Seconds with one decimal, such as `1.2`.
    static func seconds(_ nanoseconds: Int64) -> String { String(format: "%.1f", Double(max(0, nanoseconds)) / 1e9) }

    /// Seconds with three decimals, for the age of a line of output.
    static func precise(_ nanoseconds: Int64) -> String { String(format: "%.3f", Double(max(0, nanoseconds)) / 1e9) }

    /// The time from the start of a vertex to a line of its output.
    static func age(of log: ProgressUpdate.Log, in vertex: ProgressUpdate.Vertex) -> String {
        precise(vertex.startTime.map { log.timestamp.nanosecondsSince1970 - $0 } ?? 0)
    }

    /// The end of a failed vertex's output, framed.
    static func failure(of name: String, tail: [String]) -> String {
        "------\n > \(name):\n" + tail.map { $0 + "\n" }.joined() + "------\n"
    }

    /// Bytes in decimal units, such as `1.23MB`.
    static func bytes(_ count: Int64) -> String { ByteSize.format(count, fractionDigits: 2) }

    /// One status line without its vertex's number, such as `sha256:… 1.00MB / 2.00MB 0.3s done`.
    static func status(_ status: ProgressUpdate.Status) -> String {
        var text = status.id
        if status.total > 0 {
            text += " \(bytes(status.current)) / \(bytes(status.total))"
        } else if status.current > 0 {
            text += " \(bytes(status.current))"
        }
        if let started = status.startTime {
            let elapsed = (status.endTime ?? status.timestamp.nanosecondsSince1970) - started
            if elapsed >= 50_000_000 { text += " \(seconds(elapsed))s" }
        }
        return status.endTime == nil ? text : text + " done"
    }

    /// Truncates a step's name to a width, and keeps the node name at its end.
    static func step(_ name: String, columns: Int) -> String {
        guard let mark = name.range(of: " @", options: .backwards), !name[mark.upperBound...].contains(" ") else {
            return ScreenText.cut(name, to: columns)
        }
        let line = ScreenText.oneLine(name)
        guard ScreenText.width(of: line) > columns else { return line }
        // Keep the end of the node's name, where names usually differ.
        let node = " @" + ScreenText.oneLine(String(name[mark.upperBound...].suffix(max(0, columns / 3))))
        return ScreenText.cut(String(name[..<mark.lowerBound]), to: columns - ScreenText.width(of: node)) + node
    }

    /// Returns a warning with its place in the source.
    static func line(of warning: ProgressUpdate.Warning) -> String {
        let line = warning.hasInfo ? warning.ranges.first?.start.line : nil
        let location = line.map { " (\(warning.info.filename):\($0))" } ?? ""
        return "WARN: \(String(decoding: warning.short, as: UTF8.self))\(location)"
    }

    /// Decodes a line of output, and keeps only the text after its last carriage return.
    static func printable(_ bytes: some Sequence<UInt8>) -> String {
        let text = String(decoding: Array(bytes), as: UTF8.self)
        return String(text.split(separator: "\r", omittingEmptySubsequences: true).last ?? "")
    }
}
