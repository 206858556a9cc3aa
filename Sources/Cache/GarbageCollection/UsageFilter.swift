package import GoFormats
package import Interfaces

/// A containerd filter over the fields of cache usage records.
package struct UsageFilter: Sendable {
    private static let flags = ["inuse", "mutable", "immutable", "shared", "private"]

    private var filter: ContainerdFilter

    /// Parses the expressions, and throws for a field that usage records do not have.
    package init(_ expressions: [String]) throws(FilterError) {
        filter = try ContainerdFilter(expressions)
        filter.alternatives = filter.alternatives.map { $0.map(Self.normalizingFlag) }
        try filter.requireFields(in: ["id", "parents", "description", "type"] + Self.flags)
    }

    /// buildx can only write a flag as `inuse=true`, which containerd would compare with the empty string.
    private static func normalizingFlag(_ term: ContainerdFilter.Term) -> ContainerdFilter.Term {
        guard flags.contains(term.field) else { return term }
        var term = term
        switch term.test {
        case .equal("true"), .unequal("false"): term.test = .present
        case .equal("false"), .unequal("true"): term.test = .absent
        default: break
        }
        return term
    }

    package func matches(_ usage: CacheUsage) -> Bool {
        filter.matches { field in
            switch field {
            case "id": usage.id
            case "parents": usage.parents.isEmpty ? nil : usage.parents.joined(separator: ";")
            case "description": usage.text.nonEmpty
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
}
