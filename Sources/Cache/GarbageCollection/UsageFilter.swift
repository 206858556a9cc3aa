package import Interfaces

/// containerd's filter expressions: terms `field`, `field==value`, `field!=value` and `field~=regex`, joined by commas to
/// "all of them"; several expressions mean "any of them", and none or an empty one matches everything.
///
/// A field is names joined by dots. Names and values may be in double quotes; a regular expression also between `/` or
/// `|`, where a backslash means itself before all but the quote.
package struct UsageFilter: Sendable {
    /// Longest expression in bytes.
    package static let expressionBytesMax = 4096

    /// One condition on one field.
    package struct Term: Sendable {
        /// The comparison that the field's value has to pass.
        package enum Test: Sendable {
            case present
            case absent
            case equal(String)
            case unequal(String)
            case pattern(String)
        }

        package var field: String
        package var test: Test

        /// What is absent has the empty text for inequality and patterns, as containerd has it.
        func matches(_ value: String?) -> Bool {
            switch test {
            case .present: return value != nil
            case .absent: return value == nil
            case .equal(let wanted): return value == wanted
            case .unequal(let unwanted): return (value ?? "") != unwanted
            case .pattern(let pattern):
                guard let regex = try? Regex(pattern) else { return false }
                return (value ?? "").firstMatch(of: regex) != nil
            }
        }
    }

    private var alternatives: [[Term]]

    /// Reads expressions of any fields.
    ///
    /// - Throws: an error that names the expression and the place.
    package static func parse(_ expressions: [String]) throws(UsageFilterError) -> UsageFilter {
        var alternatives: [[Term]] = []
        for expression in expressions { alternatives.append(try terms(of: expression)) }
        return UsageFilter(alternatives: alternatives)
    }

    /// Expressions for usage records: a field that these do not have would match nothing without a word.
    ///
    /// - Throws: an error that names the field.
    package static func parseUsage(_ expressions: [String]) throws(UsageFilterError) -> UsageFilter {
        var filter = try parse(expressions)
        filter.alternatives = filter.alternatives.map { $0.map(flagTerm) }
        try filter.refuseFields(but: usageFields)
        return filter
    }

    /// Refuses a field that is not in `known`: it would match nothing without a word.
    ///
    /// `others` are named in the message too, for fields that are read elsewhere.
    ///
    /// - Throws: an error that names the field.
    package func refuseFields(but known: [String], also others: [String] = []) throws(UsageFilterError) {
        let names = known + others
        for term in alternatives.joined() where !known.contains(term.field) {
            throw UsageFilterError(
                """
                filter field '\(term.field)' is not known; \
                use \(names.dropLast().joined(separator: ", ")) or \(names.last ?? "")
                """)
        }
    }

    private static let usageFields = ["id", "parents", "description", "type"] + flags
    private static let flags = ["inuse", "mutable", "immutable", "shared", "private"]

    /// `buildx` can only write `inuse=true` for a flag, which containerd would compare with the empty text.
    private static func flagTerm(_ term: Term) -> Term {
        guard flags.contains(term.field) else { return term }
        return switch term.test {
        case .equal("true"), .unequal("false"): Term(field: term.field, test: .present)
        case .equal("false"), .unequal("true"): Term(field: term.field, test: .absent)
        default: term
        }
    }

    /// Whether something matches; `value` gives a field's text, empty for a flag that is set and nil for what is absent.
    package func matches(_ value: (String) -> String?) -> Bool {
        alternatives.isEmpty || alternatives.contains { terms in terms.allSatisfy { $0.matches(value($0.field)) } }
    }

    /// Whether a thing that a node keeps matches, by the fields of usage records.
    package func matches(_ usage: CacheUsage) -> Bool {
        matches { field in
            switch field {
            case "id": usage.id
            case "parents": usage.parents.isEmpty ? nil : usage.parents.joined(separator: ";")
            case "description": usage.text.isEmpty ? nil : usage.text
            case "type": usage.kind
            case "inuse": usage.isInUse ? "" : nil
            case "mutable": usage.isMutable ? "" : nil
            case "immutable": usage.isMutable ? nil : ""
            case "shared": usage.isShared ? "" : nil
            case "private": usage.isShared ? nil : ""
            default: nil
            }
        }
    }

    /// Parses one expression into its terms, all of which have to match.
    package static func terms(of expression: String) throws(UsageFilterError) -> [Term] {
        guard expression.utf8.count <= expressionBytesMax else {
            throw UsageFilterError("a filter is at most \(expressionBytesMax) bytes")
        }
        guard !expression.isEmpty else { return [] }
        var terms: [Term] = []
        var rest = expression[...]
        repeat {
            if !terms.isEmpty { rest = rest.dropFirst() }
            let field = try takeField(&rest, of: expression)
            let operation = rest.prefix { "=!~".contains($0) }
            rest = rest.dropFirst(operation.count)
            skipBlanks(&rest)
            switch operation {
            case "": terms.append(Term(field: field, test: .present))
            case "==": terms.append(Term(field: field, test: .equal(try takeValue(&rest, of: expression))))
            case "!=": terms.append(Term(field: field, test: .unequal(try takeValue(&rest, of: expression))))
            case "~=":
                let pattern = try takeValue(&rest, quotes: "\"/|", of: expression)
                guard (try? Regex(pattern)) != nil else { throw invalid(expression, rest) }
                terms.append(Term(field: field, test: .pattern(pattern)))
            default: throw invalid(expression, rest)
            }
            skipBlanks(&rest)
            guard rest.isEmpty || rest.first == "," else { throw invalid(expression, rest) }
        } while !rest.isEmpty
        return terms
    }

    private static func skipBlanks(_ rest: inout Substring) { rest = rest.drop { $0.isWhitespace } }

    private static func takeField(_ rest: inout Substring, of expression: String) throws(UsageFilterError) -> String {
        var names: [String] = []
        repeat {
            if !names.isEmpty { rest = rest.dropFirst() }
            skipBlanks(&rest)
            if rest.first == "\"" {
                names.append(try takeQuoted(&rest, of: expression))
            } else {
                // Hyphens and slashes, which labels have, would need quotes in containerd.
                let name = rest.prefix { $0.isLetter || $0.isNumber || "_-/".contains($0) }
                guard !name.isEmpty else { throw invalid(expression, rest) }
                rest = rest.dropFirst(name.count)
                names.append(String(name))
            }
            skipBlanks(&rest)
        } while rest.first == "."
        return names.joined(separator: ".")
    }

    /// A value ends at a comma or a blank unless it is in quotes.
    private static func takeValue(
        _ rest: inout Substring, quotes: String = "\"", of expression: String
    ) throws(UsageFilterError) -> String {
        if let first = rest.first, quotes.contains(first) { return try takeQuoted(&rest, of: expression) }
        let value = rest.prefix { $0 != "," && !$0.isWhitespace }
        guard !value.isEmpty else { throw invalid(expression, rest) }
        rest = rest.dropFirst(value.count)
        return String(value)
    }

    private static func takeQuoted(_ rest: inout Substring, of expression: String) throws(UsageFilterError) -> String {
        let quote = rest.popFirst()
        var value = ""
        while let character = rest.popFirst() {
            if character == quote { return value }
            guard character == "\\", let next = rest.first else {
                value.append(character)
                continue
            }
            // In a regular expression between its own quotes only the quote needs a backslash.
            if quote != "\"", next != quote { value.append("\\") }
            value.append(next)
            rest = rest.dropFirst()
        }
        throw invalid(expression, rest)
    }

    private static func invalid(_ expression: String, _ rest: Substring) -> UsageFilterError {
        UsageFilterError(
            """
            filter '\(expression)' is not valid at byte \(expression.utf8.count - rest.utf8.count); expected terms \
            field, field==value, field!=value or field~=regex, joined by commas
            """)
    }
}

/// What is wrong with a filter, with the place in it and what is expected there.
package struct UsageFilterError: Error, Hashable, CustomStringConvertible {
    package let description: String

    init(_ description: String) { self.description = description }
}
