package import ClusterModel
internal import GoFormats
package import LLB
internal import OCI
internal import Scheduler
package import Solver

extension PlacementConstraints {
    /// Derives the requirements that an operation states itself.
    ///
    /// `granted` are the build's entitlements: a step that needs another one fails on any node. With
    /// `requiresOptionalDevices`, optional devices are required too.
    ///
    /// - Throws: `VertexFailure` for an invalid worker constraint.
    package init(of operation: Pb_Op, granted: Set<Entitlement>, requiresOptionalDevices: Bool) throws(VertexFailure) {
        let named = operation.platform
        let os = named.os.isEmpty ? "linux" : named.os
        self.init(
            platform: named.architecture.isEmpty
                ? nil : Platform(os: os, architecture: named.architecture, variant: named.variant))
        for filter in operation.constraints.filter { labels += try Self.conditions(of: filter) }
        guard case .exec(let exec) = operation.op else { return }
        entitlements = exec.requiredEntitlements.filter(granted.contains)
        devices = exec.cdiDevices.filter { requiresOptionalDevices || !$0.optional }.map(\.name)
        needsNetwork = exec.network == .unset
    }

    private static func conditions(of filter: String) throws(VertexFailure) -> [LabelConstraint] {
        let terms: [ContainerdFilter.Term]
        do { terms = try ContainerdFilter([filter]).alternatives[0] } catch {
            throw VertexFailure("invalid worker constraint: \(error)")
        }
        return try terms.map { term throws(VertexFailure) in
            switch term.test {
            case .present: try LabelConstraint(field: term.field, .exists)
            case .absent, .ordered: throw VertexFailure("invalid worker constraint: \(filter)")
            case .equal(let value): try LabelConstraint(field: term.field, .equals, value)
            case .unequal(let value): try LabelConstraint(field: term.field, .differs, value)
            case .pattern(let regexp): try LabelConstraint(field: term.field, .matches, regexp.pattern)
            }
        }
    }
}

extension Pb_ExecOp {
    /// The entitlements without which the step does not run.
    package var requiredEntitlements: [Entitlement] {
        (network == .host ? [.networkHost] : []) + (security == .insecure ? [.securityInsecure] : [])
    }
}
