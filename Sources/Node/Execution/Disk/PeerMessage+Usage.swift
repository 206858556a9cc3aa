internal import ClusterModel
internal import Cluster
internal import Interfaces
internal import SwiftProtobuf

/// What nodes keep, in the form that it has between them.
extension PeerMessage {
    /// A step's description may be a whole script: people need its beginning.
    private static let textCharactersMax = 4_096

    static func usage(_ request: UsageRequest) -> Peerbuild_Peer_V1_UsageRequest {
        .with {
            switch request {
            case .list(let filters): $0.filters = filters
            case .prune(let policy):
                $0.filters = policy.filters
                $0.prune.all = policy.takesAll
                $0.prune.keepDuration = policy.keepDuration
                $0.prune.reservedBytes = policy.reservedBytes
                $0.prune.bytesMax = policy.bytesMax
                $0.prune.freeBytesMin = policy.freeBytesMin
            }
        }
    }

    static func usage(_ message: Peerbuild_Peer_V1_UsageRequest) -> UsageRequest {
        guard message.hasPrune else { return .list(filters: message.filters) }
        let prune = message.prune
        return .prune(
            GCPolicy(
                filters: message.filters, takesAll: prune.all, keepDuration: max(0, prune.keepDuration),
                reservedBytes: prune.reservedBytes, bytesMax: prune.bytesMax, freeBytesMin: prune.freeBytesMin))
    }

    static func record(_ usage: CacheUsage) -> Peerbuild_Peer_V1_UsageEvent.Record {
        .with {
            $0.id = usage.id
            $0.kind = usage.kind
            $0.text = String(usage.text.prefix(textCharactersMax))
            $0.parents = usage.parents
            $0.size = usage.size
            $0.mutable = usage.isMutable
            $0.inUse = usage.isInUse
            $0.shared = usage.isShared
            $0.created = usage.created
            $0.lastUsed = usage.lastUsed ?? 0
            $0.useCount = usage.useCount
        }
    }

    /// What a peer says of a thing: for people only.
    static func usage(_ record: Peerbuild_Peer_V1_UsageEvent.Record) -> CacheUsage {
        var usage = CacheUsage(
            id: record.id, kind: record.kind, size: min(max(0, record.size), LayerDescriptor.bytesMax),
            created: max(0, record.created))
        usage.text = record.text
        usage.parents = record.parents
        usage.isMutable = record.mutable
        usage.isInUse = record.inUse
        usage.isShared = record.shared
        usage.lastUsed = record.lastUsed > 0 ? record.lastUsed : nil
        usage.useCount = max(0, record.useCount)
        return usage
    }
}
