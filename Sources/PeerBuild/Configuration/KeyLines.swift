internal import OCI

/// Maps the keys of a TOML text to their line numbers, which the parser does not report.
struct KeyLines {
    private var lines: [[String]: Int] = [:]

    init(_ text: String) {
        var section: [String] = []
        for (index, line) in text.lines.enumerated() {
            let trimmed = line.drop { $0 == " " || $0 == "\t" }
            if trimmed.hasPrefix("[") {
                section = Self.path(of: trimmed.drop { $0 == "[" }, until: "]")
                remember(section, index + 1)
            } else if !trimmed.hasPrefix("#"), trimmed.contains("=") {
                remember(section + Self.path(of: trimmed), index + 1)
            }
        }
    }

    /// Returns the 1-based line of a key.
    func line(of key: [String]) -> Int? { lines[key.map { $0.lowercased() }] }

    /// Records the line for a key and for each of its parents that has no line yet.
    private mutating func remember(_ key: [String], _ line: Int) {
        for count in 1...max(1, key.count) where count <= key.count {
            let prefix = key.prefix(count).map { $0.lowercased() }
            lines[prefix] = lines[prefix] ?? line
        }
    }

    /// Splits a dotted key, which may have quoted parts.
    static func path(of text: Substring, until end: Character = "=") -> [String] {
        var parts: [String] = []
        var current = ""
        var quote: Character?
        for character in text {
            if let open = quote {
                if character == open { quote = nil } else { current.append(character) }
            } else if character == "\"" || character == "'" {
                quote = character
            } else if character == end {
                break
            } else if character == "." {
                parts.append(current)
                current = ""
            } else if character != " ", character != "\t" {
                current.append(character)
            }
        }
        return parts + [current]
    }
}
