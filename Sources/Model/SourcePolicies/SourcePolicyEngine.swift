internal import GoFormats
package import LLB
internal import SwiftProtobuf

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
                switch rule.selector.matchType {
                case .wildcard: Self.compile(wildcard: rule.selector.identifier)
                case .regex: Self.compile(rule.selector.identifier)
                case .exact: nil
                case .UNRECOGNIZED(let match): .failure(.matching("unknown match type: \(match)"))
                }
            constraints = rule.selector.constraints.map { $0.condition == .matches ? Self.compile($0.value) : nil }
        }

        private static func compile(_ pattern: String) -> Pattern {
            do { return .success(try GoRegexp(pattern)) } catch { return .failure(.matching("\(error)")) }
        }

        /// Each `*` matches any text and is a capture group.
        private static func compile(wildcard: String) -> Pattern {
            guard !wildcard.contains("**") else { return .failure(.matching("invalid wildcard: \"**\"")) }
            let literals = wildcard.unicodeScalars.split(separator: "*", omittingEmptySubsequences: false)
            return compile("^" + literals.map { GoRegexp.quote(String($0)) }.joined(separator: "(.*)") + "$")
        }
    }

    private let policies: [[Rule]]

    /// Returns a text that is equal only for equal rules.
    package static func fingerprint(of policies: [SourcePolicy]) -> String {
        policies.map { $0.rules.map { $0.textFormatString() }.joined(separator: "\n") }.joined(separator: "\0")
    }

    /// Estimates the memory of the compiled rules; a short regular expression can reach its limit, a wildcard cannot.
    package static func memoryBytes(of policies: [SourcePolicy]) -> Int {
        let limit = Int(GoRegexp.memoryBytesMax)
        return policies.flatMap(\.rules).reduce(0) { sum, rule in
            let selector = rule.selector
            let own = selector.matchType == .regex ? limit : min(limit, 4_096 + 256 * selector.identifier.utf8.count)
            return sum + own + limit * selector.constraints.count { $0.condition == .matches }
        }
    }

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
        throw SourcePolicyError(
            "too many mutations on a single source: too many operations: "
                + "the rules convert \(source.identifier) in a cycle")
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
            case .UNRECOGNIZED(let action):
                throw SourcePolicyError(
                    "source policy: rule \(action) \(rule.rule.selector.identifier): "
                        + "unknown type \"\(source.identifier)\"")
            }
        }
        if isDenied {
            throw SourcePolicyError("source \"\(source.identifier)\" denied by policy: source denied by policy")
        }
        return nil
    }

    private static func matches(_ rule: Rule, _ source: Pb_SourceOp) throws(SourcePolicyError) -> Bool {
        let selector = rule.rule.selector
        for (constraint, pattern) in zip(selector.constraints, rule.constraints) {
            guard !Task.isCancelled else { throw .matching("the evaluation was cancelled") }
            let value = source.attrs[constraint.key] ?? ""
            let holds =
                switch constraint.condition {
                case .equal: value == constraint.value
                case .notequal: value != constraint.value
                case .matches: try pattern?.get().matches(value) ?? false
                case .UNRECOGNIZED(let condition): throw .matching("unknown attr condition: \(condition)")
                }
            guard holds else { return false }
        }
        guard !Task.isCancelled else { throw .matching("the evaluation was cancelled") }
        if selector.identifier == source.identifier { return true }
        return try rule.pattern?.get().matches(source.identifier) ?? false
    }

    /// Returns nil if the conversion changes nothing.
    private static func convert(_ source: Pb_SourceOp, by rule: Rule) throws(SourcePolicyError) -> Pb_SourceOp? {
        guard rule.rule.hasUpdates else {
            throw SourcePolicyError("error mutating source policy: missing destination for convert rule")
        }
        let update = rule.rule.updates
        let template = update.identifier.isEmpty ? rule.rule.selector.identifier : update.identifier
        let pattern = try rule.pattern?.get()
        let destination: String
        do {
            destination =
                rule.rule.selector.matchType == .wildcard
                ? try pattern?.expanding(template, for: source.identifier) ?? source.identifier
                : try pattern?.replacingAll(in: source.identifier, with: template) ?? template
        } catch {
            throw .matching("\(error)")
        }
        var result = source
        if !destination.isEmpty { result.identifier = destination }
        result.attrs.merge(update.attrs) { _, new in new }
        return result == source ? nil : result
    }
}
