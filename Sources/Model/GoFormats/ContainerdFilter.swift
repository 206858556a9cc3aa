/// A filter in containerd's syntax, as used by disk usage, prune, history and worker constraints.
///
/// An expression is a comma-separated list of the terms `field`, `field==value`, `field!=value` and `field~=regex`, all
/// of which must match. A filter matches if any of its expressions does, or if it has none.
///
/// A field is a dotted path. Names and values may be in double quotes. A regular expression may also be enclosed in `/`
/// or `|`; a backslash then escapes only that delimiter.
package struct ContainerdFilter: Sendable {
    package static let expressionBytesMax = 4096

    /// Converts the right side of `<`, `<=`, `>` or `>=` to a number.
    ///
    /// Returns nil for a field that has no order.
    package typealias BoundParser = (_ field: String, _ text: String) throws(FilterError) -> Int64?

    /// One condition on one field.
    package struct Term: Sendable {
        package enum Test: Sendable {
            case present
            case absent
            case equal(String)
            case unequal(String)
            case pattern(GoRegexp)
            /// An extension for BuildKit's history: the field is a number whose order relative to `bound` is in `signs`.
            case ordered(bound: Int64, signs: ClosedRange<Int>)
        }

        package var field: String
        package var test: Test

        /// As in containerd, an absent field counts as empty for `!=` and `~=`.
        func matches(_ value: String?) -> Bool {
            switch test {
            case .present: value != nil
            case .absent: value == nil
            case .equal(let expected): value == expected
            case .unequal(let excluded): (value ?? "") != excluded
            case .pattern(let regexp): regexp.matches(value ?? "")
            case .ordered(let bound, let signs):
                value.flatMap { Int64($0) }.map { signs.contains($0 < bound ? -1 : $0 > bound ? 1 : 0) } ?? false
            }
        }
    }

    /// The terms of each expression.
    package var alternatives: [[Term]] = []

    /// Parses the expressions.
    ///
    /// The ordering operators are invalid without `bound`.
    package init(_ expressions: [String], bound: BoundParser = { _, _ in nil }) throws(FilterError) {
        for expression in expressions {
            guard expression.utf8.count <= Self.expressionBytesMax else {
                throw FilterError("a filter is at most \(Self.expressionBytesMax) bytes")
            }
            var parser = Parser(expression: expression, rest: expression[...])
            alternatives.append(expression.isEmpty ? [] : try parser.terms(bound: bound))
        }
    }

    /// Throws if a term names another field, because such a term would silently match nothing.
    package func requireFields(in known: [String]) throws(FilterError) {
        for term in alternatives.joined() where !known.contains(term.field) {
            let names = "\(known.dropLast().joined(separator: ", ")) or \(known.last ?? "")"
            throw FilterError("filter field '\(term.field)' is unknown; use \(names)")
        }
    }

    /// Evaluates the filter.
    ///
    /// `value` returns a field's text: empty for a flag that is set, nil for an absent field.
    package func matches(_ value: (String) -> String?) -> Bool {
        alternatives.isEmpty || alternatives.contains { terms in terms.allSatisfy { $0.matches(value($0.field)) } }
    }

    private struct Parser {
        private static let orderings: [Substring: ClosedRange<Int>] = [
            "<": -1 ... -1, "<=": -1...0, ">=": 0...1, ">": 1...1,
        ]

        let expression: String
        var rest: Substring

        mutating func terms(bound: BoundParser) throws(FilterError) -> [Term] {
            var terms: [Term] = []
            repeat {
                let field = try field()
                terms.append(Term(field: field, test: try test(of: field, bound: bound)))
            } while take(",")
            guard rest.isEmpty else { throw syntaxError }
            return terms
        }

        private mutating func take(_ character: Character) -> Bool {
            rest.removePrefix(while: \.isWhitespace)
            guard rest.first == character else { return false }
            rest.removeFirst()
            return true
        }

        private mutating func field() throws(FilterError) -> String {
            var names: [String] = []
            repeat {
                // containerd requires quotes around the hyphens and slashes that labels often contain.
                names.append(try word(quotes: "\"") { $0.isLetter || $0.isNumber || "_-/".contains($0) })
            } while take(".")
            return names.joined(separator: ".")
        }

        private mutating func test(of field: String, bound: BoundParser) throws(FilterError) -> Term.Test {
            let isOrdering = rest.first == "<" || rest.first == ">"
            switch rest.removePrefix(while: (isOrdering ? "<>=" : "=!~").contains) {
            case "": return .present
            case "==": return .equal(try value())
            case "!=": return .unequal(try value())
            case "~=":
                let pattern = try value(quotes: "\"/|")
                do { return .pattern(try GoRegexp(pattern)) } catch {
                    throw FilterError("filter '\(expression)' is not valid: \(error)")
                }
            case let symbol:
                guard let signs = Self.orderings[symbol], let number = try bound(field, try value()) else {
                    throw syntaxError
                }
                return .ordered(bound: number, signs: signs)
            }
        }

        private mutating func value(quotes: String = "\"") throws(FilterError) -> String {
            try word(quotes: quotes) { $0 != "," && !$0.isWhitespace }
        }

        /// Reads quoted text, or a run of characters that satisfy `isUnquoted`.
        private mutating func word(quotes: String, isUnquoted: (Character) -> Bool) throws(FilterError) -> String {
            guard let quote = quotes.first(where: { take($0) }) else {
                let word = rest.removePrefix(while: isUnquoted)
                guard !word.isEmpty else { throw syntaxError }
                return String(word)
            }
            var word = ""
            while let character = rest.popFirst() {
                if character == quote { return word }
                guard character == "\\", let next = rest.popFirst() else {
                    word.append(character)
                    continue
                }
                if quote != "\"", next != quote { word.append("\\") }
                word.append(next)
            }
            throw syntaxError
        }

        private var syntaxError: FilterError {
            FilterError(
                """
                filter '\(expression)' is not valid at byte \(expression.utf8.count - rest.utf8.count); expected terms \
                field, field==value, field!=value or field~=regex, joined by commas
                """)
        }
    }
}

/// An invalid filter.
///
/// The description names the position or the field, and what is expected.
package struct FilterError: Error, Hashable, CustomStringConvertible {
    package let description: String

    package init(_ description: String) { self.description = description }
}
