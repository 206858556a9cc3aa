internal import OCI

/// Maps the keys of a TOML text to their line numbers, which the parser does not report.
struct KeyLines {
    private var lines: [[String]: Int] = [:]
    /// The lines of keys in arrays of tables, by the position of the table.
    private var elements: [[String]: [Int: Int]] = [:]

    init(_ text: String) {
        var section: [String] = []
        var positions: [[String]: Int] = [:]
        for (index, line) in text.lines.enumerated() {
            let trimmed = line.drop { $0 == " " || $0 == "\t" }
            if trimmed.hasPrefix("[") {
                section = Self.path(of: trimmed.drop { $0 == "[" }, until: "]")
                if trimmed.hasPrefix("[[") { positions[section, default: -1] += 1 }
                remember(section, index + 1)
            } else if !trimmed.hasPrefix("#"), trimmed.contains("=") {
                let key = section + Self.path(of: trimmed)
                remember(key, index + 1)
                if let position = positions[section] { elements[key, default: [:]][position] = index + 1 }
            }
        }
    }

    /// Returns the 1-based line of a key.
    func line(of key: [String], element: Int? = nil) -> Int? {
        element.flatMap { elements[key]?[$0] } ?? lines[key.map { $0.lowercased() }]
    }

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
