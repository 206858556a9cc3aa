/// Reads regular expressions in the syntax of Go, without Unicode classes (`\p`).
struct RegexParser {
    /// Deepest nesting of groups; bounds the stack.
    private static let depthMax = 100
    /// Largest number in `{n}`, as in Go.
    private static let repeatMax = 1000

    private struct Flags {
        var ignoresCase = false
        var isMultiline = false
        var dotTakesNewline = false
        var isLazy = false
    }

    private let pattern: String
    private let text: [Unicode.Scalar]
    private var index = 0
    private var depth = 0
    private var flags = Flags()
    private(set) var groupCount = 0
    private(set) var groupNames: [String: Int] = [:]

    init(_ pattern: String) {
        self.pattern = pattern
        text = Array(pattern.unicodeScalars)
    }

    mutating func parse() throws(RegexError) -> RegexNode {
        let node = try choice()
        guard index == text.count else { throw error("unexpected )") }
        return node
    }

    private func error(_ reason: String) -> RegexError { RegexError(pattern: pattern, reason: reason) }

    private var next: Unicode.Scalar? { index < text.count ? text[index] : nil }

    private mutating func take(_ expected: String) -> Bool {
        let scalars = Array(expected.unicodeScalars)
        guard text.count - index >= scalars.count, Array(text[index..<index + scalars.count]) == scalars else {
            return false
        }
        index += scalars.count
        return true
    }

    private mutating func choice() throws(RegexError) -> RegexNode {
        depth += 1
        defer { depth -= 1 }
        guard depth <= Self.depthMax else { throw error("expression nests too deeply") }
        var branches = [try sequence()]
        while take("|") { branches.append(try sequence()) }
        return branches.count == 1 ? branches[0] : .choice(branches)
    }

    private mutating func sequence() throws(RegexError) -> RegexNode {
        var parts: [RegexNode] = []
        while let scalar = next, scalar != "|", scalar != ")" {
            if take("\\Q") {
                while index < text.count, !take("\\E") {
                    parts.append(literal(text[index]))
                    index += 1
                }
                continue
            }
            let part = try repeated(try atom())
            // What takes no place in the program could be repeated for ever.
            if case .empty = part { continue }
            parts.append(part)
        }
        return parts.isEmpty ? .empty : parts.count == 1 ? parts[0] : .sequence(parts)
    }

    private func literal(_ scalar: Unicode.Scalar) -> RegexNode {
        .scalar(ScalarSet(ranges: [scalar.value...scalar.value], ignoresCase: flags.ignoresCase))
    }

    private mutating func repeated(_ node: RegexNode) throws(RegexError) -> RegexNode {
        let bounds: (min: Int, max: Int?)
        if take("*") {
            bounds = (0, nil)
        } else if take("+") {
            bounds = (1, nil)
        } else if take("?") {
            bounds = (0, 1)
        } else if let counts = try counts() {
            bounds = counts
        } else {
            return node
        }
        let isGreedy = take("?") == flags.isLazy
        if let scalar = next, "*+?".unicodeScalars.contains(scalar) {
            throw error("invalid nested repetition operator")
        }
        if case .empty = node { return .empty }
        return bounds.max == 0 ? .empty : .repeated(node, min: bounds.min, max: bounds.max, isGreedy: isGreedy)
    }

    /// `{n}`, `{n,}` or `{n,m}`; nil, with nothing taken, for anything else, which stands for itself.
    private mutating func counts() throws(RegexError) -> (min: Int, max: Int?)? {
        let start = index
        guard take("{"), let low = number() else {
            index = start
            return nil
        }
        var high: Int? = low
        if take(",") { high = number() }
        guard take("}") else {
            index = start
            return nil
        }
        guard low <= Self.repeatMax, (high ?? low) <= Self.repeatMax, low <= (high ?? low) else {
            throw error("invalid repeat count")
        }
        return (low, high)
    }

    private mutating func number() -> Int? {
        var digits = ""
        while let scalar = next, ScalarSet.digit.contains(scalar) {
            digits.unicodeScalars.append(scalar)
            index += 1
        }
        return digits.isEmpty ? nil : Int(digits) ?? .max
    }

    private mutating func atom() throws(RegexError) -> RegexNode {
        let scalar = text[index]
        index += 1
        switch scalar {
        case "(": return try group()
        case "[": return .scalar(try set())
        case ".": return .scalar(flags.dotTakesNewline ? .any : .notNewline)
        case "^": return .position(flags.isMultiline ? .lineStart : .textStart)
        case "$": return .position(flags.isMultiline ? .lineEnd : .textEnd)
        case "*", "+", "?": throw error("missing argument to repetition operator: \(scalar)")
        case "\\": return try escape()
        default: return literal(scalar)
        }
    }

    // MARK: Groups

    private mutating func group() throws(RegexError) -> RegexNode {
        let outer = flags
        var number: Int?
        if take("?P<") || take("?<") {
            var name = ""
            while let scalar = next, ScalarSet.word.contains(scalar) {
                name.unicodeScalars.append(scalar)
                index += 1
            }
            guard take(">"), !name.isEmpty, groupNames[name] == nil else { throw error("invalid named capture") }
            groupCount += 1
            groupNames[name] = groupCount
            number = groupCount
        } else if take("?") {
            // Flags without a group of their own hold to the end of the group around them.
            guard try readFlags() else { return .empty }
        } else {
            groupCount += 1
            number = groupCount
        }
        let node = try choice()
        guard take(")") else { throw error("missing closing )") }
        flags = outer
        return number.map { .capture($0, node) } ?? node
    }

    /// Reads `i-s:` or `i-s)`; returns whether a group follows.
    private mutating func readFlags() throws(RegexError) -> Bool {
        var value = true
        while let scalar = next {
            index += 1
            switch scalar {
            case "i": flags.ignoresCase = value
            case "m": flags.isMultiline = value
            case "s": flags.dotTakesNewline = value
            case "U": flags.isLazy = value
            case "-" where value: value = false
            case ":": return true
            case ")": return false
            default: throw error("invalid or unsupported Perl syntax")
            }
        }
        throw error("missing closing )")
    }

    // MARK: Escapes and sets

    private mutating func escape() throws(RegexError) -> RegexNode {
        let positions: [Unicode.Scalar: RegexPosition] = [
            "A": .textStart, "z": .textEnd, "b": .wordEdge, "B": .noWordEdge,
        ]
        if let position = next.flatMap({ positions[$0] }) {
            index += 1
            return .position(position)
        }
        if let ranges = classEscape() { return .scalar(ScalarSet(ranges: ranges)) }
        return literal(try scalarEscape())
    }

    /// `\d` and its like; nil, with nothing taken, for other escapes.
    private mutating func classEscape() -> [ClosedRange<UInt32>]? {
        let ranges: [ClosedRange<UInt32>]
        switch next {
        case "d": ranges = ScalarSet.digit.ranges
        case "s": ranges = ScalarSet.space.ranges
        case "w": ranges = ScalarSet.word.ranges
        case "D": ranges = ScalarSet.complement(of: ScalarSet.digit.ranges)
        case "S": ranges = ScalarSet.complement(of: ScalarSet.space.ranges)
        case "W": ranges = ScalarSet.complement(of: ScalarSet.word.ranges)
        default: return nil
        }
        index += 1
        return ranges
    }

    /// The character that an escape stands for, after its backslash.
    private mutating func scalarEscape() throws(RegexError) -> Unicode.Scalar {
        guard let scalar = next else { throw error("trailing backslash at end of expression") }
        index += 1
        switch scalar {
        case "a": return "\u{07}"
        case "f": return "\u{0C}"
        case "n": return "\n"
        case "r": return "\r"
        case "t": return "\t"
        case "v": return "\u{0B}"
        case "x": return try hexEscape()
        default:
            guard scalar.isASCII, !ScalarSet.word.contains(scalar) || scalar == "_" else {
                throw error("invalid or unsupported escape sequence: \\\(scalar)")
            }
            return scalar
        }
    }

    private mutating func hexEscape() throws(RegexError) -> Unicode.Scalar {
        var digits = ""
        let isLong = take("{")
        while let scalar = next, digits.count < (isLong ? 6 : 2), scalar != "}" {
            digits.unicodeScalars.append(scalar)
            index += 1
        }
        guard !isLong || take("}"), isLong || digits.count == 2, let value = UInt32(digits, radix: 16),
            let scalar = Unicode.Scalar(value)
        else { throw error("invalid escape sequence") }
        return scalar
    }

    private mutating func set() throws(RegexError) -> ScalarSet {
        var set = ScalarSet(ranges: [], ignoresCase: flags.ignoresCase)
        set.isNegated = take("^")
        var isFirst = true
        while let scalar = next, isFirst || scalar != "]" {
            isFirst = false
            if take("[:") {
                set.ranges += try namedSet()
                continue
            }
            if scalar == "\\" {
                index += 1
                if let ranges = classEscape() {
                    set.ranges += ranges
                    continue
                }
                index -= 1
            }
            let low = try setScalar()
            var high = low
            if next == "-", index + 1 < text.count, text[index + 1] != "]" {
                index += 1
                high = try setScalar()
            }
            guard low.value <= high.value else { throw error("invalid character class range") }
            set.ranges.append(low.value...high.value)
        }
        guard take("]") else { throw error("missing closing ]") }
        return set
    }

    private mutating func setScalar() throws(RegexError) -> Unicode.Scalar {
        guard let scalar = next else { throw error("missing closing ]") }
        index += 1
        return scalar == "\\" ? try scalarEscape() : scalar
    }

    private mutating func namedSet() throws(RegexError) -> [ClosedRange<UInt32>] {
        let isNegated = take("^")
        var name = ""
        while let scalar = next, scalar != ":" {
            name.unicodeScalars.append(scalar)
            index += 1
        }
        guard take(":]"), let ranges = ScalarSet.named[name] else { throw error("invalid character class range") }
        return isNegated ? ScalarSet.complement(of: ranges) : ranges
    }
}

/// Why a regular expression is refused.
package struct RegexError: Error, Hashable, Sendable, CustomStringConvertible {
    package var pattern: String
    package var reason: String

    package var description: String { "error parsing regexp: \(reason): `\(pattern)`" }
}
