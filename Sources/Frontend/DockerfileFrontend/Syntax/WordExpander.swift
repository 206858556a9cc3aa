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

    func fault(_ message: String) -> DockerfileError { DockerfileError(.invalidInstruction, message) }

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
            throw fault("more than \(DockerfileLimits.expansionDepthMax) nested substitutions")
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
        if let stop { throw fault("unexpected end of statement while looking for matching \(stop)") }
        return result
    }

    private mutating func piece(
        _ scalar: Unicode.Scalar
    ) throws(DockerfileError) -> (String.UnicodeScalarView, splits: Bool) {
        switch scalar {
        case "'" where !options.ignoresQuotes: return (try singleQuoted(), false)
        case "\"" where !options.ignoresQuotes: return (try doubleQuoted(), false)
        case "$": return (try dollar(), true)
        case "<": return (hereMark(), false)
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
    private mutating func hereMark() -> String.UnicodeScalarView {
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
            throw fault("the expansion is longer than \(DockerfileLimits.expansionBytesMax) characters")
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
        throw fault("unexpected end of statement while looking for matching single-quote")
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
        throw fault("unexpected end of statement while looking for matching double-quote")
    }
}
