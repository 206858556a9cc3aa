/// An ordered list of include or exclude patterns with `.dockerignore` semantics: the last matching pattern decides.
///
/// Patterns are anchored at the directory, `**` crosses directories and `!` negates. A pattern that matches a directory
/// applies to everything below it. See Docker's documentation of `.dockerignore`.
package struct PatternMatcher: Sendable {
    private struct Rule: Sendable {
        let isNegated: Bool
        let parts: [Part]
    }

    private enum Part: Sendable {
        /// `**`: zero or more whole path components.
        case anyComponents
        case component(GoPattern)
    }

    private let rules: [Rule]

    /// Whether there is a `!` pattern, so that an excluded directory may still contain selected entries.
    package let hasNegations: Bool

    /// Parses patterns; empty lines are skipped and paths cleaned as `filepath.Clean` does.
    package init(_ patterns: [String]) throws(PatternError) {
        var rules: [Rule] = []
        for line in patterns {
            var text = Self.trimmed(line)
            let isNegated = text.hasPrefix("!")
            if isNegated { text = Self.trimmed(String(text.dropFirst())) }
            guard !text.isEmpty else {
                if isNegated { throw PatternError(line, "nothing follows the !") }
                continue
            }
            var parts: [Part] = []
            for component in Self.cleaned(text) { parts.append(try Self.part(component)) }
            guard !parts.isEmpty || text == "." || text == "/" else { continue }
            rules.append(Rule(isNegated: isNegated, parts: parts))
        }
        self.rules = rules
        hasNegations = rules.contains(where: \.isNegated)
    }

    package var isEmpty: Bool { rules.isEmpty }

    private static func part(_ component: String) throws(PatternError) -> Part {
        // Within a component, `a**b` is equivalent to `a*b`.
        component == "**" ? .anyComponents : .component(try GoPattern(component))
    }

    /// Returns whether the last pattern that matches the relative `path` or one of its parents is not negated.
    package func matches(_ path: String) -> Bool {
        guard !GoPattern.isStopped else { return false }
        let components = path.split(separator: "/").map(String.init)
        var isMatched = false
        for rule in rules where rule.isNegated == isMatched {
            if Self.covers(rule.parts, components) { isMatched = !rule.isNegated }
        }
        return isMatched
    }

    /// Whether something below the directory `path` could be matched although the directory itself is not.
    package func mayMatchBelow(_ path: String) -> Bool {
        let components = path.split(separator: "/").map(String.init)
        return rules.contains { !$0.isNegated && Self.couldReach($0.parts[...], components[...]) }
    }

    /// Whether a `!` pattern could match something below the directory `path`.
    package func mayNegateBelow(_ path: String) -> Bool {
        let components = path.split(separator: "/").map(String.init)
        return rules.contains { $0.isNegated && Self.couldReach($0.parts[...], components[...]) }
    }

    /// Whether the parts match the path or one of its parents.
    ///
    /// After a mismatch only the latest `**` is extended, so the time is at most `parts.count * components.count`.
    private static func covers(_ parts: [Part], _ components: [String]) -> Bool {
        var next = (part: 0, component: 0)
        var afterWildcard: (part: Int, component: Int)?
        while next.part < parts.count {
            guard next.component < components.count else { return false }
            switch parts[next.part] {
            case .anyComponents:
                next.part += 1
                afterWildcard = next
            case .component(let pattern) where pattern.matches(components[next.component]):
                next = (next.part + 1, next.component + 1)
            case .component:
                guard let retry = afterWildcard else { return false }
                next = (retry.part, retry.component + 1)
                afterWildcard = next
            }
        }
        return true
    }

    /// Whether some path below `components` could be matched by the parts.
    private static func couldReach(_ parts: ArraySlice<Part>, _ components: ArraySlice<String>) -> Bool {
        guard let component = components.first else { return !parts.isEmpty }
        guard let part = parts.first else { return true }
        switch part {
        case .anyComponents: return true
        case .component(let pattern):
            return pattern.matches(component) && couldReach(parts.dropFirst(), components.dropFirst())
        }
    }

    private static func trimmed(_ text: String) -> String {
        let isSpace: (Character) -> Bool = { [" ", "\t", "\r", "\n", "\r\n"].contains($0) }
        return String(text.drop(while: isSpace).reversed().drop(while: isSpace).reversed())
    }

    /// Returns the path's components after resolving `.` and `..`.
    private static func cleaned(_ text: String) -> [String] {
        var components: [String] = []
        for component in text.split(separator: "/").map(String.init) where component != "." {
            if component == "..", let last = components.last, last != ".." {
                components.removeLast()
            } else {
                components.append(component)
            }
        }
        return components
    }
}
