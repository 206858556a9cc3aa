internal import ClusterModel
internal import OCI
package import Scheduler
internal import Solver

extension PeerMessage {
    /// Encodes the constraints that concern a peer; excluded nodes are sent in the request itself.
    package static func constraints(_ constraints: PlacementConstraints) -> Peerbuild_Peer_V1_Constraints {
        var message = Peerbuild_Peer_V1_Constraints()
        message.platform = constraints.platform?.description ?? ""
        message.nativeOnly = !constraints.allowsEmulation
        message.entitlements = constraints.entitlements.map(\.rawValue)
        message.labels = constraints.labels.map { label in
            var entry = Peerbuild_Peer_V1_Constraints.Label()
            (entry.field, entry.comparison, entry.value) = (label.field, label.comparison.rawValue, label.value)
            return entry
        }
        message.devices = constraints.devices
        message.needsNetwork = constraints.needsNetwork
        return message
    }

    /// Decodes constraints; throws for an invalid label constraint.
    package static func constraints(_ message: Peerbuild_Peer_V1_Constraints) throws -> PlacementConstraints {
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
        return constraints
    }
}
