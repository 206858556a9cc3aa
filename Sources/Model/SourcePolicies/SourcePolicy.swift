/// A client's rules for the sources of a build (BuildKit's `Policy`).
package struct SourcePolicy: Sendable, Hashable {
    package var rules: [Rule]

    package init(rules: [Rule]) { self.rules = rules }

    /// An action for the sources that a selector matches.
    package struct Rule: Sendable, Hashable {
        package var action: Action
        package var selector: Selector
        /// The changes of a `convert` action.
        package var update: Update?

        package init(_ action: Action, _ selector: Selector, update: Update? = nil) {
            self.action = action
            self.selector = selector
            self.update = update
        }
    }

    package enum Action: Sendable, Hashable {
        case allow, deny, convert
        /// An action that this version does not know.
        ///
        /// Matching sources are rejected.
        case unknown(Int)
    }

    /// Matches sources by identifier and attributes.
    ///
    /// All constraints must hold.
    package struct Selector: Sendable, Hashable {
        package var identifier: String
        package var match: Match
        package var constraints: [Constraint]

        package init(_ identifier: String, match: Match = .wildcard, constraints: [Constraint] = []) {
            self.identifier = identifier
            self.match = match
            self.constraints = constraints
        }
    }

    /// The way in which an identifier is compared.
    ///
    /// Equal identifiers always match.
    package enum Match: Sendable, Hashable {
        case wildcard, exact, regex
        case unknown(Int)
    }

    package struct Constraint: Sendable, Hashable {
        package var key: String
        package var value: String
        package var condition: Condition

        package init(_ key: String, _ condition: Condition, _ value: String) {
            self.key = key
            self.value = value
            self.condition = condition
        }
    }

    package enum Condition: Sendable, Hashable {
        case equal, notEqual, matches
        case unknown(Int)
    }

    package struct Update: Sendable, Hashable {
        /// The new identifier, in which `$1` is the text of the first `*` or group.
        ///
        /// If empty, the selector's is used.
        package var identifier: String
        /// The attributes to set; others are kept.
        package var attributes: [String: String]

        package init(identifier: String, attributes: [String: String] = [:]) {
            self.identifier = identifier
            self.attributes = attributes
        }
    }
}

/// The reason why a policy rejects a source, with BuildKit's messages.
package enum SourcePolicyError: Error, Hashable, Sendable, CustomStringConvertible {
    case denied(String)
    case convertedTooOften(String)
    case withoutDestination
    case unknownAction(Int, selector: String, source: String)
    case unknownMatch(Int)
    case unknownCondition(Int)
    case badPattern(String)

    package var description: String {
        switch self {
        case .denied(let source): "source \"\(source)\" denied by policy: source denied by policy"
        case .convertedTooOften(let source):
            "too many mutations on a single source: too many operations: the rules convert \(source) in a cycle"
        case .withoutDestination: "error mutating source policy: missing destination for convert rule"
        case .unknownAction(let action, let selector, let source):
            "source policy: rule \(action) \(selector): unknown type \"\(source)\""
        case .unknownMatch(let match): "error matching source policy: unknown match type: \(match)"
        case .unknownCondition(let condition): "error matching source policy: unknown attr condition: \(condition)"
        case .badPattern(let reason): "error matching source policy: \(reason)"
        }
    }
}
