internal import Client
internal import Foundation

/// Formats tables that fit the terminal.
enum TextTable {
    /// The treatment of a column, identified by its header, when the table is too wide.
    enum Overflow: Hashable {
        /// Its cells move to a line below their row.
        case below(String)
        /// It is omitted.
        ///
        /// The JSON output still has it.
        case hidden(String)

        var header: String {
            switch self {
            case .below(let header), .hidden(let header): header
            }
        }
    }

    private static let gap = 2
    private static let indent = "    "

    /// Pads each column to its widest cell, in lines of at most `columns` and without trailing spaces.
    ///
    /// Columns are moved or hidden in the order of `overflowing`. If that is not enough, the widest cells are wrapped.
    static func format(
        _ header: [String], _ rows: [[String]], overflowing: [Overflow] = [], columns: Int = Terminal.resultColumns
    ) -> String {
        let lines = [header] + rows.map { $0.map(ScreenText.oneLine) }
        var widths = header.indices.map { column in lines.map { ScreenText.width(of: $0[column]) }.max() ?? 0 }
        var gone: [Overflow] = []
        var kept: [Int] { header.indices.filter { column in !gone.contains { $0.header == header[column] } } }
        var excess: Int { kept.reduce(-gap) { $0 + widths[$1] + gap } - columns }
        for overflow in overflowing where excess > 0 { gone.append(overflow) }
        // Removing a later column may have left enough space to restore an earlier one.
        for index in gone.indices.reversed() {
            let overflow = gone.remove(at: index)
            if excess > 0 { gone.insert(overflow, at: index) }
        }
        for _ in 0..<max(0, excess) {
            let wide = kept.filter { widths[$0] > header[$0].count }
            guard let widest = (wide.isEmpty ? kept : wide).max(by: { widths[$0] < widths[$1] }) else { break }
            widths[widest] = max(2, widths[widest] - 1)
        }
        let (shown, below) = (kept, header.indices.filter { gone.contains(.below(header[$0])) })
        return lines.enumerated().flatMap { number, line in
            let notes = below.filter { number > 0 && !line[$0].isEmpty }.map {
                "\(header[$0].lowercased()): \(line[$0])"
            }
            return draw(shown.map { (line[$0], widths[$0]) })
                + notes.flatMap { ScreenText.wrapped($0, to: columns - indent.count) }.map { indent + $0 }
        }.joined(separator: "\n")
    }

    private static func draw(_ cells: [(text: String, width: Int)]) -> [String] {
        let pieces = cells.map { ScreenText.wrapped($0.text, to: $0.width) }
        return (0..<(pieces.map(\.count).max() ?? 0)).map { number in
            var line = ""
            for (piece, cell) in zip(pieces, cells) {
                let text = number < piece.count ? piece[number] : ""
                line += text + String(repeating: " ", count: max(0, cell.width - ScreenText.width(of: text)) + gap)
            }
            while line.last == " " { line.removeLast() }
            return line
        }
    }

    /// Formats one line for each value that is not empty, without wrapping, so that digests can be copied.
    static func fields(_ fields: [(name: String, value: String)]) -> String {
        let shown = fields.filter { !$0.value.isEmpty }
        let width = (shown.map(\.name.count).max() ?? 0) + gap
        return shown.map { name, value in
            name + ":" + String(repeating: " ", count: width - name.count - 1) + ScreenText.oneLine(value)
        }.joined(separator: "\n")
    }

    /// Wraps a text to the width of tables.
    static func paragraph(_ text: String, columns: Int = Terminal.resultColumns) -> String {
        ScreenText.wrapped(text, to: columns).joined(separator: "\n")
    }

    /// Formats an age in its largest whole unit, such as `3h ago`.
    static func age(_ seconds: Double) -> String { span(seconds) + " ago" }

    /// Formats a duration in its largest whole unit, such as `3h`.
    static func span(_ seconds: Double) -> String {
        let units = [("d", 86_400.0), ("h", 3_600), ("min", 60)]
        for (unit, length) in units where seconds >= length { return "\(Int(seconds / length))\(unit)" }
        return "\(Int(max(0, seconds)))s"
    }
}
