/// Splits a Dockerfile into raw instructions, handling directives, comments, continuation lines and heredocs.
struct LineReader {
    let directives: ParserDirectives
    private(set) var instructions: [RawInstruction] = []
    /// Last lines of the instructions that have empty lines among their continuation lines, which the linter reports.
    private(set) var emptyContinuations: [LineRange] = []
    private let lines: [Substring]
    private var next = 0

    /// Reads a whole file.
    ///
    /// Throws if it is too large or has no instructions.
    init(_ text: String) throws(DockerfileError) {
        lines = try Self.lines(of: text)
        directives = try ParserDirectives(lines)
        try readAll()
    }

    /// Reads only the parser directives.
    static func directives(_ text: String) throws(DockerfileError) -> ParserDirectives {
        try ParserDirectives(try lines(of: text))
    }

    private static func lines(of text: String) throws(DockerfileError) -> [Substring] {
        let count: Int = text.utf8.count
        guard count <= DockerfileLimits.dockerfileBytesMax else {
            throw DockerfileError(
                .limitExceeded,
                "the Dockerfile has \(count) bytes, at most \(DockerfileLimits.dockerfileBytesMax) are allowed")
        }
        var lines: [Substring] = []
        var start = text.startIndex
        let view = text.utf8
        while let end = view[start...].firstIndex(of: UInt8(ascii: "\n")) {
            lines.append(text[start...end])
            start = view.index(after: end)
        }
        if start < text.endIndex { lines.append(text[start...]) }
        return lines
    }

    private mutating func readAll() throws(DockerfileError) {
        var comments: [String] = []
        while let line = pop() {
            let start = next
            let stripped = line.drop(while: \.isWhitespace)
            if stripped.hasPrefix("#") {
                let comment = String(stripped.dropFirst().trimmed)
                // An empty comment detaches the comments above it from the instruction; an empty line does not.
                if comment.isEmpty {
                    comments = []
                } else if !directives.lines.values.contains(start) {
                    comments.append(comment)
                }
                continue
            }
            guard !stripped.isEmpty else { continue }
            var (joined, continues) = Self.withoutContinuation(Self.withoutLineEnd(stripped), directives.escape)
            var hasEmptyLine = false
            while continues, let more = pop() {
                let visible = more.drop(while: \.isWhitespace)
                if visible.hasPrefix("#") { continue }
                guard !visible.isEmpty else {
                    hasEmptyLine = true
                    continue
                }
                let piece = Self.withoutContinuation(Self.withoutLineEnd(more), directives.escape)
                joined += piece.text
                continues = piece.continues
            }
            guard !joined.trimmed.isEmpty else { continue }
            let range = LineRange(start, next)
            if hasEmptyLine { emptyContinuations.append(LineRange(next, next)) }
            let raw = try instruction(joined, range, comments)
            instructions.append(raw)
            comments = []
            guard instructions.count <= DockerfileLimits.instructionsMax else {
                throw DockerfileError(
                    .limitExceeded,
                    "the Dockerfile has more than \(DockerfileLimits.instructionsMax) instructions", lines: [range])
            }
        }
        guard !instructions.isEmpty else { throw DockerfileError(.syntax, "file with no instructions") }
    }

    private mutating func instruction(
        _ line: String, _ range: LineRange, _ comments: [String]
    ) throws(DockerfileError) -> RawInstruction {
        var raw = try RawInstruction(line: line, lines: range, comments: comments, escape: directives.escape)
        guard raw.allowsHeredocs else { return raw }
        // An editor has then written the CRs of the heredocs too, with which a script would create a file `out\r`.
        let hasWindowsLineEnds: Bool = lines[next - 1].hasSuffix("\r\n")
        for var heredoc in Heredoc.all(in: line) {
            while true {
                guard let content = pop() else {
                    throw DockerfileError(
                        .syntax,
                        "unterminated heredoc; end it with a line that has only \(heredoc.name), and no spaces",
                        lines: [LineRange(range.start, next)])
                }
                var candidate = Self.withoutLineEnd(content)[...]
                if heredoc.stripsTabs { candidate = candidate.drop { $0 == "\t" } }
                if candidate == heredoc.name { break }
                heredoc.content += hasWindowsLineEnds && content.hasSuffix("\r\n") ? content.dropLast() + "\n" : content
            }
            raw.heredocs.append(heredoc)
        }
        raw.lines.end = next
        return raw
    }

    /// Returns the next line.
    ///
    /// Afterwards `next` is its 1-based number.
    private mutating func pop() -> Substring? {
        guard next < lines.count else { return nil }
        next += 1
        return lines[next - 1]
    }

    private static func withoutLineEnd(_ line: Substring) -> String {
        var bytes = line.utf8[...]
        while let last = bytes.last, last == UInt8(ascii: "\n") || last == UInt8(ascii: "\r") { bytes.removeLast() }
        return String(Substring(bytes))
    }

    /// Removes a trailing escape character, which spaces may follow.
    ///
    /// A doubled escape does not continue the line.
    private static func withoutContinuation(_ line: String, _ escape: Unicode.Scalar) -> (text: String, continues: Bool)
    {
        var scalars = line.unicodeScalars[...]
        while let last = scalars.last, last == " " || last == "\t" { scalars.removeLast() }
        guard scalars.last == escape else { return (line, false) }
        scalars.removeLast()
        if scalars.last == escape { return (line, false) }
        return (String(scalars), true)
    }
}
