internal import GoFormats

/// An ordered list of include or exclude patterns with `.dockerignore` semantics: the last matching pattern decides.
///
/// Patterns are anchored at the directory, `**` crosses directories and `!` negates. A pattern that matches a directory
/// applies to everything below it. Stock clients filter a context themselves, with moby/patternmatcher, so this type
/// must select the same files as they do.
package struct PatternMatcher: Sendable {
    /// The memory for the regular expressions of one list, which comes from a client.
    private static let memoryBytesMax: Int64 = 128 << 20

    private let rules: [PatternRule]

    /// Whether there is a `!` pattern, so that an excluded directory may still contain selected entries.
    package let hasNegations: Bool

    /// Parses patterns; empty lines are skipped and paths cleaned as `filepath.Clean` does.
    ///
    /// `.` and `/` match everything.
    package init(_ patterns: [String]) throws(PatternError) {
        try self.init(patterns, matchesRoot: true)
    }

    /// Parses exclude patterns, among which `.` and `/` match nothing.
    package init(excludes patterns: [String]) throws(PatternError) {
        try self.init(patterns, matchesRoot: false)
    }

    private init(_ patterns: [String], matchesRoot: Bool) throws(PatternError) {
        let memoryBytes: Int64 = Self.memoryBytesMax / Int64(max(1, patterns.count))
        var rules: [PatternRule] = []
        for line in patterns {
            guard let rule = try PatternRule(line, matchesRoot: matchesRoot, memoryBytes: memoryBytes) else { continue }
            rules.append(rule)
        }
        self.rules = rules
        hasNegations = rules.contains(where: \.isNegated)
    }

    package var isEmpty: Bool { rules.isEmpty }

    /// Returns whether the last pattern that applies to the relative `path` is not negated.
    ///
    /// A `!` pattern applies to the contents of a directory only if an earlier pattern has matched that directory. So
    /// `**/*.pem` and `!certs` match `certs/a.pem`, but `*`, `**/*.pem` and `!certs` do not.
    package func matches(_ path: String) -> Bool {
        let components: [String] = GoPath.components(path)
        let cleaned: String = components.joined(separator: "/")
        guard hasNegations else { return rules.contains { $0.matches(cleaned) } }
        let candidates: [PatternRule] = rules.filter { $0.isNegated || $0.matches(cleaned) }
        guard let last = candidates.last, candidates.contains(where: { !$0.isNegated }) else { return false }
        guard last.isNegated else { return true }

        var applies: [Bool] = Array(repeating: false, count: candidates.count)
        var isMatched: Bool = false
        var ancestor: String = ""
        for component in components {
            ancestor += ancestor.isEmpty ? component : "/" + component
            isMatched = false
            for (index, rule) in candidates.enumerated() {
                if !applies[index], isMatched || !rule.isNegated { applies[index] = rule.matches(ancestor) }
                if applies[index] { isMatched = !rule.isNegated }
            }
        }
        return isMatched
    }

    /// Whether something below the directory `path` could be matched although the directory itself is not.
    package func mayMatchBelow(_ path: String) -> Bool {
        let components: [String] = GoPath.components(path)
        return rules.contains { !$0.isNegated && $0.mayMatch(below: components) }
    }

    /// Whether a `!` pattern could match something below the directory `path`.
    package func mayNegateBelow(_ path: String) -> Bool {
        let components: [String] = GoPath.components(path)
        return rules.contains { $0.isNegated && $0.mayMatch(below: components) }
    }
}
