internal import GoFormats
package import LLB

/// Evaluates several source policies, all of which must allow a source.
///
/// Within a policy, the last matching rule decides between allow and deny. After a conversion, all policies are
/// evaluated again for the new source.
package struct SourcePolicyEngine: Sendable {
    /// The maximum number of conversions per source, because rules can form a cycle.
    static let conversionsMax = 20

    /// An invalid pattern fails only the sources that are checked against it.
    private typealias Pattern = Result<GoRegexp, SourcePolicyError>

    private struct Rule: Sendable {
        var rule: SourcePolicy.Rule
        var pattern: Pattern?
        var constraints: [Pattern?]

        init(_ rule: SourcePolicy.Rule) {
            self.rule = rule
            pattern =
                switch rule.selector.match {
                case .wildcard: Self.compile(wildcard: rule.selector.identifier)
                case .regex: Self.compile(rule.selector.identifier)
                case .exact, .unknown: nil
                }
            constraints = rule.selector.constraints.map { $0.condition == .matches ? Self.compile($0.value) : nil }
        }

        private static func compile(_ pattern: String) -> Pattern {
            do { return .success(try GoRegexp(pattern)) } catch { return .failure(.badPattern("\(error)")) }
        }

        /// Each `*` matches any text and is a capture group.
        private static func compile(wildcard: String) -> Pattern {
            guard !wildcard.contains("**") else { return .failure(.badPattern("invalid wildcard: \"**\"")) }
            let literals = wildcard.unicodeScalars.split(separator: "*", omittingEmptySubsequences: false)
            return compile("^" + literals.map { GoRegexp.quote(String($0)) }.joined(separator: "(.*)") + "$")
        }
    }

    private let policies: [[Rule]]

    /// Whether there are no rules.
    package var isEmpty: Bool { policies.allSatisfy(\.isEmpty) }

    package init(_ policies: [SourcePolicy]) { self.policies = policies.map { $0.rules.map(Rule.init) } }

    /// Returns the source after all conversions.
    ///
    /// Throws if a policy denies it.
    package func apply(to source: Pb_SourceOp) throws(SourcePolicyError) -> Pb_SourceOp {
        var current = source
        for _ in 0...Self.conversionsMax {
            guard let converted = try convertOnce(current) else { return current }
            current = converted
        }
        throw .convertedTooOften(source.identifier)
    }

    private func convertOnce(_ source: Pb_SourceOp) throws(SourcePolicyError) -> Pb_SourceOp? {
        for rules in policies {
            if let converted = try Self.apply(rules, to: source) { return converted }
        }
        return nil
    }

    /// Returns the converted source, or nil if the policy allows it unchanged.
    private static func apply(_ rules: [Rule], to source: Pb_SourceOp) throws(SourcePolicyError) -> Pb_SourceOp? {
        var isDenied = false
        for rule in rules where try matches(rule, source) {
            switch rule.rule.action {
            case .allow: isDenied = false
            case .deny: isDenied = true
            case .convert: if let converted = try convert(source, by: rule) { return converted }
            case .unknown(let action):
                throw .unknownAction(action, selector: rule.rule.selector.identifier, source: source.identifier)
            }
        }
        if isDenied { throw .denied(source.identifier) }
        return nil
    }

    private static func matches(_ rule: Rule, _ source: Pb_SourceOp) throws(SourcePolicyError) -> Bool {
        let selector = rule.rule.selector
        for (constraint, pattern) in zip(selector.constraints, rule.constraints) {
            let value = source.attrs[constraint.key] ?? ""
            let holds =
                switch constraint.condition {
                case .equal: value == constraint.value
                case .notEqual: value != constraint.value
                case .matches: try pattern?.get().matches(value) ?? false
                case .unknown(let condition): throw .unknownCondition(condition)
                }
            guard holds else { return false }
        }
        if selector.identifier == source.identifier { return true }
        if case .unknown(let match) = selector.match { throw .unknownMatch(match) }
        return try rule.pattern?.get().matches(source.identifier) ?? false
    }

    /// Returns nil if the conversion changes nothing.
    private static func convert(_ source: Pb_SourceOp, by rule: Rule) throws(SourcePolicyError) -> Pb_SourceOp? {
        guard let update = rule.rule.update else { throw .withoutDestination }
        let template = update.identifier.isEmpty ? rule.rule.selector.identifier : update.identifier
        let pattern = try rule.pattern?.get()
        if case .unknown(let match) = rule.rule.selector.match { throw .unknownMatch(match) }
        let destination: String
        do {
            destination =
                rule.rule.selector.match == .wildcard
                ? try pattern?.expanding(template, for: source.identifier) ?? source.identifier
                : try pattern?.replacingAll(in: source.identifier, with: template) ?? template
        } catch {
            throw .badPattern("\(error)")
        }
        var result = source
        if !destination.isEmpty { result.identifier = destination }
        result.attrs.merge(update.attributes) { _, new in new }
        return result == source ? nil : result
    }
}
