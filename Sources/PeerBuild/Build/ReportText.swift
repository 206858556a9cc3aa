internal import Client
internal import Foundation
internal import GoFormats

/// The figures and paragraphs of the answers about builds and images.
enum ReportText {
    static func size(_ bytes: some BinaryInteger) -> String { ByteSize.format(Int64(clamping: bytes.magnitude)) }

    /// Formats a change of a size with its sign.
    static func change(_ bytes: Int64) -> String { (bytes < 0 ? "-" : "+") + size(bytes) }

    static func time(_ seconds: Double) -> String {
        seconds < 120 ? String(format: "%.1fs", seconds) : String(format: "%.0f min", seconds / 60)
    }

    static func count(_ number: some BinaryInteger, _ noun: String) -> String {
        "\(number) \(noun)\(number == 1 ? "" : "s")"
    }

    /// Rounds down, so that 100 % means all.
    static func share(_ part: UInt64, of whole: UInt64) -> String {
        "\(whole == 0 ? 0 : UInt128(part) * 100 / UInt128(whole)) %"
    }

    /// Wraps and indents a text, and escapes its control characters.
    static func lines(_ text: String, indent: Int = 0, columns: Int = Terminal.resultColumns) -> [String] {
        ScreenText.wrapped(text, to: columns - indent).map { String(repeating: " ", count: indent) + $0 }
    }

    static func notes(_ notes: [String], columns: Int = Terminal.resultColumns) -> [String] {
        notes.flatMap { lines("note: " + $0, columns: columns) }
    }
}
