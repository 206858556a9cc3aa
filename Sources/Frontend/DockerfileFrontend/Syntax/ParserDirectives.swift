internal import GoFormats

/// The `# name=value` lines that may precede everything else in a Dockerfile.
struct ParserDirectives: Hashable, Sendable {
    /// The character that continues lines and escapes characters: `\` or `` ` ``.
    var escape: Unicode.Scalar = "\\"
    /// The value of the `check` directive, which the linter parses.
    var check: String?
    private(set) var lines: [String: Int] = [:]

    /// Parses the directives at the top of `text`, up to the first line that is not one.
    init(_ text: [Substring]) throws(DockerfileError) {
        for (index, line) in text.enumerated() {
            let trimmed = line.trimmed
            // Skip a shebang, which makes a Dockerfile executable.
            if index == 0, trimmed.hasPrefix("#!") { continue }
            guard let (name, value) = Self.directive(trimmed) else { return }
            let here = LineRange(index + 1, index + 1)
            guard ["escape", "syntax", "check"].contains(name) else { return }
            guard lines.updateValue(index + 1, forKey: name) == nil else {
                throw .syntax("only one \(name) parser directive can be used", at: here)
            }
            switch name {
            case "syntax": break  // `SyntaxDirective` has read it.
            case "check": check = value
            default:
                guard value == "\\" || value == "`", let scalar = value.unicodeScalars.first else {
                    throw .syntax("invalid escape token '\(value)' does not match ` or \\", at: here)
                }
                escape = scalar
            }
        }
    }

    /// Returns the lower-case name and the value of a `# name=value` line.
    static func directive(_ line: Substring, comment: String = "#") -> (String, String)? {
        guard line.hasPrefix(comment), let equals = line.firstIndex(of: "=") else { return nil }
        let name = line[..<equals].dropFirst(comment.count).trimmed
        let isName = name.first.map { $0.isASCII && $0.isLetter } ?? false
        guard isName, name.isAlphanumeric() else { return nil }
        let value = line[line.index(after: equals)...].trimmed
        guard !value.isEmpty else { return nil }
        return (name.lowercased(), String(value))
    }
}
