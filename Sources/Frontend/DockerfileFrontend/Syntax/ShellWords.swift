/// Splits a line at white space outside quotes, keeping quotes and escapes in the words.
enum ShellWords {
    static func split(_ line: String, escape: Unicode.Scalar) -> [String] {
        var words: [String] = []
        var word = String.UnicodeScalarView()
        var quote: Unicode.Scalar?
        var rest = line.unicodeScalars[...]
        while let scalar = rest.popFirst() {
            if quote == nil, scalar.properties.isWhitespace {
                if !word.isEmpty { words.append(String(word)) }
                word = String.UnicodeScalarView()
                continue
            }
            word.append(scalar)
            if scalar == quote {
                quote = nil
            } else if quote == nil, scalar == "\"" || scalar == "'" {
                quote = scalar
            } else if scalar == escape, quote != "'", let next = rest.popFirst() {
                word.append(next)
            }
        }
        if !word.isEmpty { words.append(String(word)) }
        return words
    }
}
