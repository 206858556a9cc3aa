internal import GoFormats

/// A condition on a node's id or on one of its labels, with the semantics of containerd's filters.
package struct LabelConstraint: Hashable, Sendable, CustomStringConvertible {
    /// The comparison; raw values are containerd's operators.
    package enum Operator: String, Sendable {
        case exists = ""
        case equals = "=="
        case differs = "!="
        case matches = "~="
    }

    /// An unknown field, or an invalid regular expression.
    package struct Invalid: Error {
        package let message: String
    }

    private static let labelPrefix = "labels."

    /// `id`, or `labels.` followed by a label's key.
    package let field: String
    package private(set) var comparison: Operator
    package let value: String
    /// Patterns come from clients, so matching has to take linear time.
    private let regex: GoRegexp?

    /// Creates a condition on a field.
    package init(field: String, _ comparison: Operator, _ value: String = "") throws(Invalid) {
        guard field == "id" || field.hasPrefix(Self.labelPrefix) else {
            throw Invalid(message: "invalid worker constraint: unknown field \"\(field)\"; use id or labels.KEY")
        }
        self.field = field
        self.comparison = comparison
        self.value = value
        do { regex = comparison == .matches ? try GoRegexp(value) : nil } catch {
            throw Invalid(message: "invalid worker constraint on \(field): \(error)")
        }
    }

    /// Parses `KEY=VALUE` or `KEY!=VALUE`, the forms of `--constraint`; nil for other text.
    package init?(flag text: String) {
        guard let sign = text.firstIndex(of: "=") else { return nil }
        let isNegated = text[..<sign].hasSuffix("!")
        let key = text[..<sign].dropLast(isNegated ? 1 : 0)
        guard !key.isEmpty else { return nil }
        // Docker Swarm and containerd write `==`.
        let value = text[sign...].dropFirst(text[sign...].hasPrefix("==") ? 2 : 1)
        try? self.init(field: Self.labelPrefix + key, isNegated ? .differs : .equals, String(value))
    }

    /// The label's key; nil for a condition on the id.
    private var key: String? { field == "id" ? nil : String(field.dropFirst(Self.labelPrefix.count)) }

    private var subject: String { key.map { "label \($0)" } ?? "id" }

    private func value(at peer: PeerID, _ label: (String) -> String?) -> String? {
        guard let key else { return "\(peer)" }
        return label(key)
    }

    /// A missing label counts as empty for `!=` and `~=`.
    package func isSatisfied(by peer: PeerID, labels: (String) -> String?) -> Bool {
        let actual = value(at: peer, labels)
        return switch comparison {
        case .exists: actual != nil
        case .equals: actual == value
        case .differs: actual ?? "" != value
        case .matches: regex?.matches(actual ?? "") == true
        }
    }

    /// Describes what the node has in place of the required value.
    package func mismatch(at peer: PeerID, labels: (String) -> String?) -> String {
        value(at: peer, labels).map { "has \(subject)=\($0)" } ?? "has no \(subject)"
    }

    /// The opposite of a condition with `==`.
    package var negated: LabelConstraint {
        var opposite: LabelConstraint = self
        opposite.comparison = .differs
        return opposite
    }

    /// The form that `init(flag:)` parses.
    package var flag: String { (key ?? field) + (comparison == .equals ? "=" : comparison.rawValue) + value }

    package var description: String { subject + (comparison == .equals ? "=" : comparison.rawValue) + value }

    package static func == (left: LabelConstraint, right: LabelConstraint) -> Bool {
        left.field == right.field && left.comparison == right.comparison && left.value == right.value
    }

    package func hash(into hasher: inout Hasher) {
        hasher.combine(field)
        hasher.combine(value)
    }
}
