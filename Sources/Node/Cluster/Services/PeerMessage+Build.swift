package import ClusterModel
internal import Foundation
package import Interfaces
internal import OCI
package import Solver

/// Identifies the coordinator's client sessions that a step on another node may use.
package enum Requester: Hashable, Sendable {
    /// The session of one build.
    case build(BuildID)
    /// The sessions of all builds that share the vertex.
    case vertex(VertexID)
}

extension PeerMessage {
    package static func identity(_ identity: BuildIdentity) -> Peerbuild_Peer_V1_BuildIdentity {
        var message = Peerbuild_Peer_V1_BuildIdentity()
        message.id = identity.id.rawValue
        message.priority = Int32(identity.priority.rawValue)
        message.entitlements = identity.entitlements.map(\.rawValue).sorted()
        return message
    }

    package static func identity(_ message: Peerbuild_Peer_V1_BuildIdentity) -> BuildIdentity {
        BuildIdentity(
            id: BuildID(message.id), priority: BuildPriority(code: message.priority),
            entitlements: Set(message.entitlements.map { Entitlement($0) }))
    }

    package static func requester(_ requester: Requester) -> Peerbuild_Peer_V1_Requester {
        var message = Peerbuild_Peer_V1_Requester()
        switch requester {
        case .build(let id): message.build = id.rawValue
        case .vertex(let id): (message.vertex, message.salt) = (Data(id.digest.bytes), id.salt)
        }
        return message
    }

    package static func requester(_ message: Peerbuild_Peer_V1_Requester) throws(PeerCallError) -> Requester {
        guard !message.vertex.isEmpty else { return .build(BuildID(message.build)) }
        return .vertex(VertexID(digest: try digest(message.vertex), salt: message.salt))
    }

    package static func progress(_ status: ProgressStatus) -> Peerbuild_Peer_V1_ExecuteEvent.Progress {
        var message = Peerbuild_Peer_V1_ExecuteEvent.Progress()
        (message.id, message.name, message.done) = (status.id, status.action, status.isDone)
        (message.current, message.total) = (status.current, status.total)
        return message
    }

    package static func progress(_ message: Peerbuild_Peer_V1_ExecuteEvent.Progress) -> ProgressStatus {
        ProgressStatus(
            message.id, action: message.name, current: message.current, total: message.total, isDone: message.done)
    }
}
