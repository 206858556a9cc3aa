/// Rules for the sources of a build, as its client states them (BuildKit's `Policy`).
package struct SourcePolicy: Sendable, Hashable {
    package var rules: [Rule]

    package init(rules: [Rule]) { self.rules = rules }

    /// What is done with the sources that a selector names.
    package struct Rule: Sendable, Hashable {
        package var action: Action
        package var selector: Selector
        /// What a conversion makes of a source.
        package var update: Update?

        package init(_ action: Action, _ selector: Selector, update: Update? = nil) {
            self.action = action
            self.selector = selector
            self.update = update
        }
    }

    package enum Action: Sendable, Hashable {
        case allow, deny, convert
        /// One that this version does not know; a source that it is for is refused.
        case unknown(Int)
    }

    /// Names sources by identifier and attributes; all constraints have to hold.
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

    /// How an identifier is compared; equal ones always match.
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
        /// The new identifier, with `$1` for what the first `*` or group matched; empty for the selector's.
        package var identifier: String
        /// Attributes that are set; others stay.
        package var attributes: [String: String]

        package init(identifier: String, attributes: [String: String] = [:]) {
            self.identifier = identifier
            self.attributes = attributes
        }
    }
}

/// Why a policy lets a source not pass, in the words that BuildKit's clients know.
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
