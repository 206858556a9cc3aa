internal import Cluster
package import ClusterModel
internal import GoFormats
internal import Interfaces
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
            let (comparison, value): (LabelConstraint.Operator, String) =
                switch term.test {
                case .present: (.exists, "")
                case .absent, .ordered: throw VertexFailure("invalid worker constraint: \(filter)")
                case .equal(let value): (.equals, value)
                case .unequal(let value): (.differs, value)
                case .pattern(let regexp): (.matches, regexp.pattern)
                }
            do throws(LabelConstraint.Invalid) {
                return try LabelConstraint(field: term.field, comparison, value)
            } catch { throw VertexFailure(error.message) }
        }
    }
}

extension Pb_Op {
    /// Whether only a node with egress control may run the operation for this build.
    package func needsEgressControl(in build: BuildIdentity) -> Bool {
        switch op {
        case .exec(let exec):
            exec.network != .none && (exec.proxyNetwork != .off || build.egress.contains(where: \.hasLists))
        case .source(let source): source.isGit && build.egress.contains(where: \.hasLists)
        default: false
        }
    }
}

extension Pb_ExecOp {
    /// The entitlements without which the step does not run.
    package var requiredEntitlements: [Entitlement] {
        (network == .host ? [.networkHost] : []) + (security == .insecure ? [.securityInsecure] : [])
    }
}

extension PeerMessage {
    /// Encodes the constraints that concern a peer; excluded nodes are sent in the request itself.
    static func constraints(_ constraints: PlacementConstraints) -> Peerbuild_Peer_V1_Constraints {
        var message = Peerbuild_Peer_V1_Constraints()
        message.platform = constraints.platform?.description ?? ""
        message.nativeOnly = !constraints.allowsEmulation
        message.entitlements = constraints.entitlements.map(\.rawValue)
        message.labels = constraints.labels.map { label in
            var entry = Peerbuild_Peer_V1_Constraints.Label()
            entry.field = label.field
            entry.comparison = label.comparison.rawValue
            entry.value = label.value
            return entry
        }
        message.devices = constraints.devices
        message.needsNetwork = constraints.needsNetwork
        message.needsEgressControl = constraints.needsEgressControl
        message.needsIsolation = constraints.needsIsolation
        message.memoryBytes = constraints.memoryBytes
        message.untrusted = constraints.isUntrusted
        return message
    }

    /// Decodes constraints; throws for an invalid label constraint.
    static func constraints(_ message: Peerbuild_Peer_V1_Constraints) throws -> PlacementConstraints {
        var constraints = PlacementConstraints(platform: Platform(message.platform))
        constraints.allowsEmulation = !message.nativeOnly
        constraints.entitlements = message.entitlements.map { Entitlement($0) }
        constraints.labels = try message.labels.map { label in
            guard let comparison = LabelConstraint.Operator(rawValue: label.comparison) else {
                throw PeerCallError.malformed("a label constraint with the operator \(label.comparison)")
            }
            return try LabelConstraint(field: label.field, comparison, label.value)
        }
        constraints.devices = message.devices
        constraints.needsNetwork = message.needsNetwork
        constraints.needsEgressControl = message.needsEgressControl
        constraints.needsIsolation = message.needsIsolation
        constraints.memoryBytes = message.memoryBytes
        constraints.isUntrusted = message.untrusted
        return constraints
    }
}
