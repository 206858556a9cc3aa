/// One instruction with its continuation lines joined, before its arguments are parsed.
struct RawInstruction: Hashable, Sendable {
    /// The keyword as written.
    var keyword: String
    /// `--name[=value]` words before the arguments.
    var flags: [String] = []
    /// Everything after keyword and flags, trimmed.
    var arguments: String
    /// The whole joined line.
    var original: String
    var lines: LineRange
    var heredocs: [Heredoc] = []
    /// Comment lines directly above it, without `#`.
    var comments: [String]

    /// The keyword in upper case.
    var name: String { keyword.uppercased() }

    /// Splits a joined line into keyword, flags and arguments.
    init(
        line: String, lines: LineRange, comments: [String], escape: Unicode.Scalar
    ) throws(DockerfileError) {
        let trimmed = line.trimmed
        keyword = String(trimmed.prefix { !$0.isWhitespace })
        var rest = trimmed.dropFirst(keyword.count)
        while true {
            rest = rest.drop(while: \.isWhitespace)
            guard rest.hasPrefix("--") else { break }
            let word = Self.flagWord(&rest, escape: escape)
            if word == "--" { break }
            flags.append(word)
        }
        arguments = String(rest.trimmed)
        original = String(trimmed)
        self.lines = lines
        self.comments = comments
    }

    /// Removes the next word from `text`, and returns it without its quotes and escapes.
    ///
    /// Escaped and quoted spaces do not end it.
    private static func flagWord(_ text: inout Substring, escape: Unicode.Scalar) -> String {
        var result = ""
        var quote: Character?
        while let character = text.popFirst() {
            if character == quote {
                quote = nil
            } else if quote == nil, character.isWhitespace {
                break
            } else if quote == nil, character == "\"" || character == "'" {
                quote = character
            } else if character.unicodeScalars.first == escape {
                if let next = text.popFirst() { result.append(next) }
            } else {
                result.append(character)
            }
        }
        return result
    }

    /// Whether `<<WORD` starts a heredoc in this instruction.
    var allowsHeredocs: Bool {
        var name = name
        var body = arguments
        if name == "ONBUILD" {
            name = String(arguments.prefix { !$0.isWhitespace }).uppercased()
            body = String(arguments.dropFirst(name.count).trimmed)
        }
        guard ["RUN", "COPY", "ADD"].contains(name) else { return false }
        if case .strings = ExecForm.parse(body) { return false }
        return true
    }
}
