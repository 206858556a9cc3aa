internal import GRPCCore
internal import Protos
internal import SourcePolicies

/// Decodes the source policies of requests.
enum SourcePolicyMessage {
    /// Returns the policies that have rules.
    ///
    /// - Throws: BuildKit's error for a rule without a selector.
    static func policies(
        _ messages: [Moby_Buildkit_V1_Sourcepolicy_Policy]
    ) throws(RPCError) -> [SourcePolicy] {
        var policies: [SourcePolicy] = []
        for message in messages where !message.rules.isEmpty {
            guard message.rules.allSatisfy(\.hasSelector) else {
                throw RPCError(code: .unknown, message: "invalid nil selector in policy")
            }
            policies.append(SourcePolicy(rules: message.rules.map(rule)))
        }
        return policies
    }

    private static func rule(_ message: Moby_Buildkit_V1_Sourcepolicy_Rule) -> SourcePolicy.Rule {
        let action: SourcePolicy.Action =
            switch message.action {
            case .allow: .allow
            case .deny: .deny
            case .convert: .convert
            case .UNRECOGNIZED(let number): .unknown(number)
            }
        let update = SourcePolicy.Update(identifier: message.updates.identifier, attributes: message.updates.attrs)
        return SourcePolicy.Rule(action, selector(message.selector), update: message.hasUpdates ? update : nil)
    }

    private static func selector(_ message: Moby_Buildkit_V1_Sourcepolicy_Selector) -> SourcePolicy.Selector {
        let match: SourcePolicy.Match =
            switch message.matchType {
            case .wildcard: .wildcard
            case .exact: .exact
            case .regex: .regex
            case .UNRECOGNIZED(let number): .unknown(number)
            }
        let constraints = message.constraints.map { constraint in
            let condition: SourcePolicy.Condition =
                switch constraint.condition {
                case .equal: .equal
                case .notequal: .notEqual
                case .matches: .matches
                case .UNRECOGNIZED(let number): .unknown(number)
                }
            return SourcePolicy.Constraint(constraint.key, condition, constraint.value)
        }
        return SourcePolicy.Selector(message.identifier, match: match, constraints: constraints)
    }
}
