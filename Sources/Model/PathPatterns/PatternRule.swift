internal import GoFormats

/// One pattern of a `PatternMatcher`.
///
/// BuildKit gives a pattern with wildcards to Go's regular expressions, and so does this type. Classes such as
/// `[[:digit:]]` and escapes such as `\d` therefore have their meaning there.
struct PatternRule: Sendable {
    private enum Test: Sendable {
        case literal([UInt8])
        case expression(GoRegexp)
    }

    let isNegated: Bool
    private let test: Test
    /// The leading components of the pattern that each match exactly one name.
    private let leadingNames: [GoPattern]
    /// Whether more follows them, which may match any number of names.
    private let hasOpenEnd: Bool

    /// Parses a line; nil if it matches nothing.
    init?(_ line: String, matchesRoot: Bool, memoryBytes: Int64) throws(PatternError) {
        var text: Substring.UnicodeScalarView = Self.trimmed(line[...].unicodeScalars)
        let isNegated: Bool = text.first == "!"
        if isNegated { text = Self.trimmed(text.dropFirst()) }
        guard !text.isEmpty else {
            if isNegated { throw PatternError(line, "nothing follows the !") }
            return nil
        }
        var names: [String] = GoPath.components(GoPath.clean(String(text)))
        if names.isEmpty || names == ["."] {
            guard matchesRoot, !isNegated else { return nil }
            names = ["**"]
        }
        let pattern: String = names.joined(separator: "/")
        // This checks the syntax of classes and escapes.
        _ = try GoPattern(pattern)
        var leadingNames: [GoPattern] = []
        for name in names.prefix(while: Self.matchesOneName) { leadingNames.append(try GoPattern(name)) }
        self.test = try Self.test(for: pattern, coversContents: !isNegated, memoryBytes: memoryBytes)
        self.isNegated = isNegated
        self.leadingNames = leadingNames
        hasOpenEnd = leadingNames.count < names.count
    }

    /// Whether the pattern matches a clean path or, unless it is negated, one of the path's parents.
    func matches(_ path: String) -> Bool {
        guard !GoPattern.isStopped else { return false }
        switch test {
        case .expression(let expression): return expression.matches(path)
        case .literal(let bytes):
            guard path.utf8.starts(with: bytes) else { return false }
            guard let next = path.utf8.dropFirst(bytes.count).first else { return true }
            return !isNegated && next == UInt8(ascii: "/")
        }
    }

    /// Whether the pattern could apply to a path below the directory with these components.
    func mayMatch(below directory: [String]) -> Bool {
        guard hasOpenEnd || directory.count != leadingNames.count else { return false }
        return zip(leadingNames, directory).allSatisfy { $0.matches($1) }
    }

    /// A class such as `[^a]` matches a slash too, and so may an escape.
    private static func matchesOneName(_ name: String) -> Bool {
        name.utf8.firstRange(of: "**".utf8) == nil && !name.utf8.contains { "[\\".utf8.contains($0) }
    }

    private static func isLiteral(_ text: some Sequence<Unicode.Scalar>) -> Bool {
        !text.contains { "*?[]\\".unicodeScalars.contains($0) }
    }

    private static func test(
        for pattern: String, coversContents: Bool, memoryBytes: Int64
    ) throws(PatternError) -> Test {
        guard !isLiteral(pattern.unicodeScalars) else { return .literal(Array(pattern.utf8)) }
        let end: String = coversContents ? "(?:/|$)" : "$"
        do {
            return .expression(try GoRegexp("(?s)^" + expression(for: pattern) + end, memoryBytes: memoryBytes))
        } catch {
            throw PatternError(pattern, "\(error); separate directories with /, and use fewer or shorter patterns")
        }
    }

    /// Returns the regular expression for a clean pattern.
    ///
    /// `**` stands for any text at the end of a pattern, and at its start if only plain text follows. Elsewhere it
    /// stands for whole directories: `**.pem` matches `a/b.pem`, but `a/**.pem` matches only files named `.pem`.
    private static func expression(for pattern: String) -> String {
        var rest: Substring.UnicodeScalarView = pattern[...].unicodeScalars
        if rest.starts(with: "**".unicodeScalars), isLiteral(rest.dropFirst(2)) {
            let suffix: Substring.UnicodeScalarView = rest.dropFirst(2)
            guard suffix.first == "/" else { return ".*" + GoRegexp.quote(String(suffix)) }
            return "(?:.*/)?" + GoRegexp.quote(String(suffix.dropFirst()))
        }
        var expression: String = ""
        while let scalar = rest.popFirst() {
            switch scalar {
            case "*" where rest.first == "*":
                rest.removeFirst()
                if rest.first == "/" { rest.removeFirst() }
                expression += rest.isEmpty ? ".*" : "(?:.*/)?"
            case "*": expression += "[^/]*"
            case "?": expression += "[^/]"
            case "\\": expression += "\\" + (rest.popFirst().map { String($0) } ?? "")
            case "[", "]": expression.unicodeScalars.append(scalar)
            case "^" where expression.utf8.last == UInt8(ascii: "["): expression += "^"
            default: expression += GoRegexp.quote(String(scalar))
            }
        }
        return expression
    }

    private static func trimmed(_ text: Substring.UnicodeScalarView) -> Substring.UnicodeScalarView {
        var rest: Substring.UnicodeScalarView = text.drop(while: \.properties.isWhitespace)
        while let last = rest.last, last.properties.isWhitespace { rest.removeLast() }
        return rest
    }
}
