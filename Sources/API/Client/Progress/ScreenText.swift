/// Measures, truncates and wraps text by its width in terminal columns.
package enum ScreenText {
    /// Blocks of East Asian characters, which take two columns.
    private static let wide: [ClosedRange<UInt32>] = [
        0x1100...0x115F, 0x2E80...0xA4CF, 0xAC00...0xD7A3, 0xF900...0xFAFF, 0xFE30...0xFE6F, 0xFF00...0xFF60,
        0x20000...0x3FFFD,
    ]

    private static func width(of character: Character) -> Int {
        guard let scalar = character.unicodeScalars.first, scalar.value >= 0x1100 else { return 1 }
        return scalar.properties.isEmojiPresentation || wide.contains { $0.contains(scalar.value) } ? 2 : 1
    }

    /// Returns the width of a text that has no control characters.
    package static func width(of text: some StringProtocol) -> Int { text.reduce(0) { $0 + width(of: $1) } }

    /// Replaces control characters with spaces.
    package static func oneLine(_ text: String) -> String {
        guard text.unicodeScalars.contains(where: isControl) else { return text }
        return String(String.UnicodeScalarView(text.unicodeScalars.map { isControl($0) ? " " : $0 }))
    }

    /// Whether the scalar is a C0 or C1 control character, or DEL.
    package static func isControl(_ scalar: Unicode.Scalar) -> Bool {
        scalar.value < 0x20 || (0x7F...0x9F).contains(scalar.value)
    }

    /// Returns the longest prefix that fits in `columns`.
    static func prefix(_ text: Substring, columns: Int) -> Substring {
        var available = columns
        return text.prefix {
            available -= width(of: $0)
            return available >= 0
        }
    }

    /// Returns one line of at most `columns`, with `...` if it is truncated.
    package static func cut(_ text: String, to columns: Int) -> String {
        let line = oneLine(text)
        return width(of: line) <= columns ? line : prefix(line[...], columns: columns - 3) + "..."
    }

    /// Wraps text to `columns`, but at least two.
    ///
    /// Lines break after spaces and commas where possible.
    package static func wrapped(_ text: String, to columns: Int) -> [String] {
        var rest = oneLine(text)[...]
        var lines: [String] = []
        repeat {
            var line = prefix(rest, columns: max(2, columns))
            if line.endIndex < rest.endIndex, rest[line.endIndex] != " ",
                let gap = line.lastIndex(where: { $0 == " " || $0 == "," })
            {
                line = line[...gap]
            }
            rest = rest[line.endIndex...].drop { $0 == " " }
            while line.last == " " { line.removeLast() }
            lines.append(String(line))
        } while !rest.isEmpty
        return lines
    }
}
