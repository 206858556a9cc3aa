/// Expands `$name` and `${name…}` in a word and removes quotes and escapes, as Docker does.
///
/// Follows "Environment replacement" in the Dockerfile reference, and otherwise BuildKit v0.35's `shell` package.
struct WordExpander {
    /// The treatment of quotes, escapes and undefined variables.
    struct Options: Hashable, Sendable {
        var escape: Unicode.Scalar = "\\"
        /// Quotes stay in the result.
        var keepsQuotes = false
        /// Escape characters stay in the result.
        var keepsEscapes = false
        /// Quotes are ordinary characters, as in a heredoc.
        var ignoresQuotes = false
        /// `$name` stays as written if the variable is undefined.
        var keepsUnknown = false
    }

    /// The result of an expansion.
    struct Outcome: Hashable, Sendable {
        var text: String
        /// The text split at unquoted white space.
        var words: [String]
        /// The undefined variables, in order of appearance.
        var unknown: [String]
        /// The defined variables that were used.
        var used: [String]
    }

    let options: Options
    let lookUp: (String) -> String?
    let scalars: [Unicode.Scalar]
    var position = 0
    /// The remaining budget for pattern matching.
    var steps = DockerfileLimits.patternStepsMax
    var unknown: [String] = []
    var used: [String] = []
    private var keepsEscapes: Bool
    /// Whether the text becomes a pattern, in which an escape character from inside quotes must stay literal.
    private var isInPattern: Bool = false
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

    /// Expands `text`.
    ///
    /// Errors quote the text.
    static func expand(
        _ text: String, options: Options, lookUp: @escaping (String) -> String?
    ) throws(DockerfileError) -> Outcome {
        try ConversionBudget.spend(text.utf8.count)
        var expander = WordExpander(text, options: options, lookUp: lookUp)
        let result = Result { () throws(DockerfileError) in
            try expander.run(until: nil, keepsEscapes: options.keepsEscapes)
        }
        // A failure counts too, because the names of steps ignore it.
        let steps = DockerfileLimits.patternStepsMax - expander.steps
        try ConversionBudget.spend(expander.outputCount + steps * ConversionBudget.stepBytes)
        switch result {
        case .success(let expanded):
            expander.endWord()
            return Outcome(
                text: String(expanded), words: expander.words, unknown: expander.unknown, used: expander.used)
        case .failure(let error):
            throw DockerfileError(error.code, "failed to process \(GoText.quoted(text)): \(error.message)")
        }
    }

    var current: Unicode.Scalar? { position < scalars.count ? scalars[position] : nil }

    func failure(_ message: String) -> DockerfileError { DockerfileError(.invalidInstruction, message) }

    /// Ends the current word.
    ///
    /// Empty words, such as `""`, are dropped.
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

    /// Expands up to and including `stop`, or to the end of the text.
    mutating func run(
        until stop: Unicode.Scalar?, keepsEscapes: Bool, isPattern: Bool = false
    ) throws(DockerfileError) -> String.UnicodeScalarView {
        let outer: (Bool, Bool) = (self.keepsEscapes, isInPattern)
        (self.keepsEscapes, isInPattern) = (keepsEscapes, isPattern)
        depth += 1
        defer {
            depth -= 1
            (self.keepsEscapes, isInPattern) = outer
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
            // White space in a variable's value separates words, unless it is quoted.
            let (piece, splits) = try self.piece(scalar)
            if depth == 1 { appendToWord(piece, splits: splits) }
            result.append(contentsOf: piece)
            try checkCount(piece.count)
            outputCount += piece.count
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

    /// Reads `<`, or `<<` with the spaces after it, which may precede a heredoc's delimiter.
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
            if isInPattern, scalar == options.escape { result.append(scalar) }
            result.append(scalar)
        }
        throw failure("unexpected end of statement while looking for matching single-quote")
    }

    private mutating func doubleQuoted() throws(DockerfileError) -> String.UnicodeScalarView {
        var result = String.UnicodeScalarView()
        var produced = 0
        if options.keepsQuotes { result.append("\"") }
        position += 1
        while let scalar = current {
            switch scalar {
            case "\"":
                position += 1
                if options.keepsQuotes { result.append("\"") }
                return result
            case "$":
                let value = try dollar()
                produced += value.count
                try checkCount(produced)
                result.append(contentsOf: value)
            case options.escape:
                position += 1
                guard let next = current else { continue }
                // Inside double quotes only these can be escaped.
                let isEscaped = next == "\"" || next == "$" || next == options.escape
                if keepsEscapes || !isEscaped { result.append(scalar) }
                if isInPattern, !isEscaped { result.append(scalar) }
                result.append(next)
                position += 1
            default:
                result.append(scalar)
                position += 1
            }
        }
        throw failure("unexpected end of statement while looking for matching double-quote")
    }

    /// Expands the substitution that starts at a `$`.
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

    /// Reads an identifier, a number or one of the shell's special parameters; empty if there is none.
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

    /// Expands the rest of a substitution after `${`.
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

    /// Expands up to `stop`.
    ///
    /// At the end of the text, throws an error that names `missing`.
    private mutating func part(
        until stop: Unicode.Scalar, keepsEscapes: Bool, isPattern: Bool, missing: String
    ) throws(DockerfileError) -> String {
        do { return String(try run(until: stop, keepsEscapes: keepsEscapes, isPattern: isPattern)) } catch {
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
        let word = try part(until: "}", keepsEscapes: trims, isPattern: trims, missing: "'}'")
        let value = find(name)
        if value == nil, options.keepsUnknown { return "${\(name)\(mark)\(word)}".unicodeScalars }
        let isSet = value.map { !(treatsEmptyAsUnset && $0.isEmpty) } ?? false
        switch modifier {
        case "-": return (isSet ? value ?? "" : word).unicodeScalars
        case "+": return (isSet ? word : "").unicodeScalars
        case "?":
            guard !isSet else { return (value ?? "").unicodeScalars }
            let reason = value == nil ? "is not allowed to be unset" : "is not allowed to be empty"
            throw DockerfileError(.unsetVariable, "\(name): \(word.isEmpty ? reason : word)")
        default:
            // A doubled operator selects the longest match.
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

    /// Expands the rest of `${name/pattern/replacement}`.
    ///
    /// Both parts keep their backslashes.
    private mutating func replaced(_ name: String) throws(DockerfileError) -> String.UnicodeScalarView {
        let replacesAll = current == "/"
        if replacesAll { position += 1 }
        let pattern = try part(until: "/", keepsEscapes: true, isPattern: true, missing: "'/' in ${}")
        let replacement = try part(until: "}", keepsEscapes: true, isPattern: false, missing: "'}'").unicodeScalars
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
            // Skip an empty match directly after a match, so that `${a//*/x}` yields a single x.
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
