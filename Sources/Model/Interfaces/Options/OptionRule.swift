package import ClusterModel

/// The condition under which a build may set a field of a message, or an attribute.
package enum OptionRule: Sendable {
    /// It affects only the build's own containers, results and client.
    case harmless
    /// It uses something that others use too, within a limit that is enforced where it is used.
    case bounded(Limit)
    /// A build in a scope may give the list at most `OptionRules.entriesMax` entries.
    case list
    /// The scope needs the entitlement, unless the value is exempt; numbers and enumerations are given in decimal.
    case entitlement(Entitlement, unless: @Sendable (String) -> Bool = { _ in false })
    /// Each key of the map has a rule of its own.
    case attributes(AttributeKind)

    /// The mechanisms that bound an option.
    package enum Limit: Sendable {
        /// The cgroups of the step and of all steps: memory, processes and CPUs.
        case cgroup
        /// The disk limit of a step, and the scope's cache and saved images.
        case disk
        /// The destinations to which the node connects for the scope, and with which credentials.
        case egress
        /// The scope's slots, constraints, priority and timeouts.
        case scheduling
        /// The scopes, sessions and references that the client may name.
        case access
        /// The scope's entitlements, against which the build is checked when it begins.
        case entitlements
        /// `BuildListing`.
        case listing
        /// The rules of the LLB that a frontend makes of it.
        case definition
    }

    /// The owners of attributes, as messages name them.
    package enum AttributeKind: String, Sendable, CaseIterable {
        case source
        case exporter
        case cache
        case frontend
    }
}
