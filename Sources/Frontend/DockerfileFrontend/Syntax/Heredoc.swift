/// A heredoc of RUN, COPY or ADD.
struct Heredoc: Hashable, Sendable {
    /// The delimiter, without quotes.
    var name: String
    /// Whether variables are expanded; false if the delimiter is quoted.
    ///
    /// Unlike in a shell, a backslash does not count as a quote (BuildKit v0.33).
    var expands: Bool
    /// Whether leading tabs are removed, as with `<<-`.
    var stripsTabs: Bool
    /// The lines as written, including their line endings.
    var content: String = ""

    /// Parses `N<<-WORD`, with optional spaces before the word.
    ///
    /// Returns nil for other text.
    init?(word: String) {
        var rest = Substring(word).drop { $0.isASCII && $0.isNumber }
        guard rest.hasPrefix("<<") else { return nil }
        rest = rest.dropFirst(2)
        stripsTabs = rest.hasPrefix("-")
        if stripsTabs { rest = rest.dropFirst() }
        rest = rest.drop(while: \.isWhitespace)
        guard !rest.contains("<") else { return nil }
        let plain = Self.words(of: rest, keepsQuotes: false)
        let quoted = Self.words(of: rest, keepsQuotes: true)
        guard plain.count == 1, quoted.count == 1 else { return nil }
        name = plain[0]
        expands = Self.quoteCount(plain[0]) == Self.quoteCount(quoted[0])
    }

    private static func quoteCount(_ text: String) -> Int { text.utf8.count { $0 == 0x22 || $0 == 0x27 } }

    private static func words(of text: some StringProtocol, keepsQuotes: Bool, keepsEscapes: Bool = false) -> [String] {
        let options = WordExpander.Options(keepsQuotes: keepsQuotes, keepsEscapes: keepsEscapes, keepsUnknown: true)
        return (try? WordExpander.expand(String(text), options: options) { _ in nil })?.words ?? []
    }

    /// The content, without leading tabs for `<<-`.
    var text: String {
        guard stripsTabs else { return content }
        // Split scalars, because CR LF is a single `Character`.
        return content.unicodeScalars.split(separator: "\n", omittingEmptySubsequences: false)
            .map { String($0.drop { $0 == "\t" }) }
            .joined(separator: "\n")
    }

    /// Returns the heredocs that a line starts, in order.
    ///
    /// A line that is not valid shell text, such as one with an unclosed quote, starts none.
    static func all(in line: String) -> [Heredoc] {
        guard line.contains("<<") else { return [] }
        return words(in: line).compactMap { Heredoc(word: $0) }
    }

    /// Splits a line into words as written; `<< WORD` is one word.
    static func words(in line: String) -> [String] { words(of: line, keepsQuotes: true, keepsEscapes: true) }
}
