/// Expands `$name` and `${name…}` in a word and takes quotes and escapes away, as Docker does where it expands.
///
/// Source: Dockerfile reference, "Environment replacement"; where that is silent, BuildKit v0.33's `shell` package.
struct WordExpander {
    /// How quotes, escapes and unknown names are treated.
    struct Options: Hashable, Sendable {
        var escape: Unicode.Scalar = "\\"
        /// Quotes stay in the result.
        var keepsQuotes = false
        /// Escape characters stay in the result.
        var keepsEscapes = false
        /// Quotes have no meaning at all: the text of here-documents.
        var ignoresQuotes = false
        /// `$name` stays as written when there is no such name.
        var keepsUnknown = false
    }

    /// What a word became.
    struct Outcome: Hashable, Sendable {
        var text: String
        /// The text split at blanks that were outside quotes.
        var words: [String]
        /// Names that had no value, in order of appearance.
        var unknown: [String]
        /// Names that had one.
        var used: [String]
    }

    let options: Options
    let lookUp: (String) -> String?
    let scalars: [Unicode.Scalar]
    var position = 0
    /// Work left for patterns, in steps.
    var steps = DockerfileLimits.patternStepsMax
    var unknown: [String] = []
    var used: [String] = []
    private var keepsEscapes: Bool
    private var depth = 0
    private var outputCount = 0
    private var words: [String] = []
    private var word = String.UnicodeScalarView()

    private init(_ text: String, options: Options, lookUp: @escaping (String) -> String?) {
        scalars = Array(text.unicodeScalars)
        self.options = options
        self.lookUp = lookUp
        keepsEscapes = options.keepsEscapes
    }

    /// Expands `text`; errors name the text.
    static func expand(
        _ text: String, options: Options, lookUp: @escaping (String) -> String?
    ) throws(DockerfileError) -> Outcome {
        var expander = WordExpander(text, options: options, lookUp: lookUp)
        do {
            let result = try expander.run(until: nil, keepsEscapes: options.keepsEscapes)
            expander.endWord()
            return Outcome(
                text: String(result), words: expander.words, unknown: expander.unknown, used: expander.used)
        } catch {
            throw DockerfileError(.invalidInstruction, "failed to process \(GoText.quoted(text)): \(error.message)")
        }
    }

    var current: Unicode.Scalar? { position < scalars.count ? scalars[position] : nil }

    func failure(_ message: String) -> DockerfileError { DockerfileError(.invalidInstruction, message) }

    /// Empty words, such as `""`, are no words.
    private mutating func endWord() {
        if !word.isEmpty { words.append(String(word)) }
        word = String.UnicodeScalarView()
    }

    private mutating func appendToWord(_ text: String.UnicodeScalarView, splits: Bool) {
        guard splits else {
            word.append(contentsOf: text)
            return
        }
        for scalar in text {
            if scalar.properties.isWhitespace { endWord() } else { word.append(scalar) }
        }
    }

    /// Expands up to `stop`, which is taken too, or to the end.
    mutating func run(
        until stop: Unicode.Scalar?, keepsEscapes: Bool
    ) throws(DockerfileError) -> String.UnicodeScalarView {
        let outerKeepsEscapes = self.keepsEscapes
        self.keepsEscapes = keepsEscapes
        depth += 1
        defer {
            depth -= 1
            self.keepsEscapes = outerKeepsEscapes
        }
        guard depth <= DockerfileLimits.expansionDepthMax else {
            throw failure("more than \(DockerfileLimits.expansionDepthMax) nested substitutions")
        }
        var result = String.UnicodeScalarView()
        while let scalar = current {
            if scalar == stop {
                position += 1
                return result
            }
            // Blanks in the value of a variable separate words, quoted ones do not.
            let (piece, splits) = try self.piece(scalar)
            if depth == 1 { appendToWord(piece, splits: splits) }
            result.append(contentsOf: piece)
            try charge(piece.count)
        }
        if let stop { throw failure("unexpected end of statement while looking for matching \(stop)") }
        return result
    }

    private mutating func piece(
        _ scalar: Unicode.Scalar
    ) throws(DockerfileError) -> (String.UnicodeScalarView, splits: Bool) {
        switch scalar {
        case "'" where !options.ignoresQuotes: return (try singleQuoted(), false)
        case "\"" where !options.ignoresQuotes: return (try doubleQuoted(), false)
        case "$": return (try dollar(), true)
        case "<": return (heredocOperator(), false)
        case options.escape:
            var piece = String.UnicodeScalarView()
            if keepsEscapes { piece.append(scalar) }
            position += 1
            if let next = current {
                piece.append(next)
                position += 1
            }
            return (piece, false)
        default:
            position += 1
            return (String.UnicodeScalarView([scalar]), true)
        }
    }

    /// `<<` takes the blanks after it along: the end word of a here-document may stand apart.
    private mutating func heredocOperator() -> String.UnicodeScalarView {
        var piece = String.UnicodeScalarView("<".unicodeScalars)
        position += 1
        guard current == "<" else { return piece }
        piece.append("<")
        position += 1
        while let blank = current, blank == " " || blank == "\t" || blank == "\r" {
            piece.append(blank)
            position += 1
        }
        return piece
    }

    func checkCount(_ count: Int) throws(DockerfileError) {
        guard outputCount + count <= DockerfileLimits.expansionBytesMax else {
            throw failure("the expansion is longer than \(DockerfileLimits.expansionBytesMax) characters")
        }
    }

    private mutating func charge(_ count: Int) throws(DockerfileError) {
        try checkCount(count)
        outputCount += count
    }

    private mutating func singleQuoted() throws(DockerfileError) -> String.UnicodeScalarView {
        var result = String.UnicodeScalarView()
        if options.keepsQuotes { result.append("'") }
        position += 1
        while let scalar = current {
            position += 1
            if scalar == "'" {
                if options.keepsQuotes { result.append("'") }
                return result
            }
            result.append(scalar)
        }
        throw failure("unexpected end of statement while looking for matching single-quote")
    }

    private mutating func doubleQuoted() throws(DockerfileError) -> String.UnicodeScalarView {
        var result = String.UnicodeScalarView()
        if options.keepsQuotes { result.append("\"") }
        position += 1
        while let scalar = current {
            switch scalar {
            case "\"":
                position += 1
                if options.keepsQuotes { result.append("\"") }
                return result
            case "$": result.append(contentsOf: try dollar())
            case options.escape:
                position += 1
                guard let next = current else { continue }
                // Inside double quotes only these can be escaped.
                let isEscaped = next == "\"" || next == "$" || next == options.escape
                if keepsEscapes || !isEscaped { result.append(scalar) }
                result.append(next)
                position += 1
            default:
                result.append(scalar)
                position += 1
            }
        }
        throw failure("unexpected end of statement while looking for matching double-quote")
    }

    /// At a `$`.
    mutating func dollar() throws(DockerfileError) -> String.UnicodeScalarView {
        position += 1
        if current == "{" {
            position += 1
            return try braced()
        }
        let name = readName()
        guard !name.isEmpty else { return "$".unicodeScalars }
        return (find(name) ?? (options.keepsUnknown ? "$" + name : "")).unicodeScalars
    }

    private mutating func find(_ name: String) -> String? {
        guard let value = lookUp(name) else {
            unknown.append(name)
            return nil
        }
        used.append(name)
        return value
    }

    /// A name of letters, digits and `_`, a number, or one of the shell's special parameters; empty when there is none.
    private mutating func readName() -> String {
        guard let first = current else { return "" }
        if "@*#?-$!".unicodeScalars.contains(first) {
            position += 1
            return String(first)
        }
        let isNumber = first.properties.generalCategory == .decimalNumber
        let start = position
        while let scalar = current {
            let isDigit = scalar.properties.generalCategory == .decimalNumber
            guard isDigit || (!isNumber && (scalar == "_" || Self.isLetter(scalar))) else { break }
            position += 1
        }
        return String(String.UnicodeScalarView(scalars[start..<position]))
    }

    private static func isLetter(_ scalar: Unicode.Scalar) -> Bool {
        switch scalar.properties.generalCategory {
        case .uppercaseLetter, .lowercaseLetter, .titlecaseLetter, .modifierLetter, .otherLetter: true
        default: false
        }
    }

    /// After `${`.
    private mutating func braced() throws(DockerfileError) -> String.UnicodeScalarView {
        guard let first = current else { throw failure("syntax error: missing '}'") }
        guard !"{}:".unicodeScalars.contains(first) else { throw failure("syntax error: bad substitution") }
        let name = readName()
        guard let next = current else { throw failure("syntax error: missing '}'") }
        position += 1
        switch next {
        case "}": return (find(name) ?? (options.keepsUnknown ? "${" + name + "}" : "")).unicodeScalars
        case ":":
            guard let modifier = current else { throw failure("syntax error: missing '}'") }
            position += 1
            return try modified(name, modifier, treatsEmptyAsUnset: true)
        case "+", "-", "?", "#", "%": return try modified(name, next, treatsEmptyAsUnset: false)
        case "/": return try replaced(name)
        default: throw failure("unsupported modifier (\(next)) in substitution")
        }
    }

    /// Expands up to `stop`; the end of the text is a fault that `missing` names.
    private mutating func part(
        until stop: Unicode.Scalar, keepsEscapes: Bool, missing: String
    ) throws(DockerfileError) -> String {
        do { return String(try run(until: stop, keepsEscapes: keepsEscapes)) } catch {
            throw current == nil ? failure("syntax error: missing \(missing)") : error
        }
    }

    private mutating func modified(
        _ name: String, _ modifier: Unicode.Scalar, treatsEmptyAsUnset: Bool
    ) throws(DockerfileError) -> String.UnicodeScalarView {
        let mark = (treatsEmptyAsUnset ? ":" : "") + String(modifier)
        let trims = modifier == "#" || modifier == "%"
        guard trims ? !treatsEmptyAsUnset : "+-?".unicodeScalars.contains(modifier) else {
            throw failure("unsupported modifier (\(mark)) in substitution")
        }
        let word = try part(until: "}", keepsEscapes: trims, missing: "'}'")
        let value = find(name)
        if value == nil, options.keepsUnknown { return "${\(name)\(mark)\(word)}".unicodeScalars }
        let isSet = value.map { !(treatsEmptyAsUnset && $0.isEmpty) } ?? false
        switch modifier {
        case "-": return (isSet ? value ?? "" : word).unicodeScalars
        case "+": return (isSet ? word : "").unicodeScalars
        case "?":
            guard !isSet else { return (value ?? "").unicodeScalars }
            let reason = value == nil ? "is not allowed to be unset" : "is not allowed to be empty"
            throw failure("\(name): \(word.isEmpty ? reason : word)")
        default:
            // Doubled, the mark asks for the longest match.
            let isLongest = word.unicodeScalars.first == modifier
            let pattern = try GlobMatcher(isLongest ? String(word.unicodeScalars.dropFirst()) : word)
            return try trimmed(value ?? "", pattern, isPrefix: modifier == "#", isLongest: isLongest).unicodeScalars
        }
    }

    private mutating func ends(
        _ pattern: GlobMatcher, _ text: [Unicode.Scalar], from start: Int
    ) throws(DockerfileError) -> [Int] {
        guard let ends = pattern.ends(in: text, from: start, steps: &steps) else {
            throw failure("a pattern takes too long to match")
        }
        return ends
    }

    private mutating func trimmed(
        _ value: String, _ pattern: GlobMatcher, isPrefix: Bool, isLongest: Bool
    ) throws(DockerfileError) -> String {
        let text = Array(value.unicodeScalars)
        if isPrefix {
            let found = try ends(pattern, text, from: 0)
            guard let end = isLongest ? found.last : found.first else { return value }
            return String(String.UnicodeScalarView(text[end...]))
        }
        let starts = isLongest ? Array(0...text.count) : Array((0...text.count).reversed())
        for start in starts where try ends(pattern, text, from: start).last == text.count {
            return String(String.UnicodeScalarView(text[..<start]))
        }
        return value
    }

    /// After `${name/`: the pattern up to `/`, its replacement up to `}`; both keep their backslashes.
    private mutating func replaced(_ name: String) throws(DockerfileError) -> String.UnicodeScalarView {
        let replacesAll = current == "/"
        if replacesAll { position += 1 }
        let pattern = try part(until: "/", keepsEscapes: true, missing: "'/' in ${}")
        let replacement = try part(until: "}", keepsEscapes: true, missing: "'}'").unicodeScalars
        let found = find(name)
        if found == nil, options.keepsUnknown {
            return "${\(name)/\(replacesAll ? "/" : "")\(pattern)/\(replacement)}".unicodeScalars
        }
        let matcher = try GlobMatcher(pattern)
        let text = Array((found ?? "").unicodeScalars)
        var result = String.UnicodeScalarView()
        var produced = 0
        var copied = 0
        var start = 0
        while start <= text.count {
            guard let end = try ends(matcher, text, from: start).last else {
                start += 1
                continue
            }
            result.append(contentsOf: text[copied..<start])
            // Nothing matches directly after a match: `${a//*/x}` is one x.
            if end > copied || start == 0 {
                result.append(contentsOf: replacement)
                produced += replacement.count
                try checkCount(produced)
            }
            copied = end
            start = max(end, start + 1)
            if !replacesAll { break }
        }
        result.append(contentsOf: text[copied...])
        return result
    }
}
