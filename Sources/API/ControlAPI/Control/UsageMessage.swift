internal import Interfaces
internal import Protos
internal import SwiftProtobuf

/// Converts between cache entries or GC policies and BuildKit's messages.
enum UsageMessage {
    static func record(_ usage: CacheUsage) -> Moby_Buildkit_V1_UsageRecord {
        .with {
            $0.id = usage.id
            $0.mutable = usage.isMutable
            $0.inUse = usage.isInUse
            $0.size = usage.size
            $0.createdAt = StatusMessage.timestamp(usage.created)
            if let lastUsed = usage.lastUsed { $0.lastUsedAt = StatusMessage.timestamp(lastUsed) }
            $0.usageCount = usage.useCount
            $0.description_p = usage.text
            $0.recordType = usage.kind
            $0.shared = usage.isShared
            $0.parents = usage.parents
        }
    }

    static func policy(_ request: Moby_Buildkit_V1_PruneRequest) -> GCPolicy {
        GCPolicy(
            filters: request.filter, includesAll: request.all, keepDuration: max(0, request.keepDuration),
            reservedBytes: request.reservedSpace, bytesMax: request.maxUsedSpace, freeBytesMin: request.minFreeSpace)
    }

    static func message(_ policy: GCPolicy) -> Moby_Buildkit_V1_Types_GCPolicy {
        .with {
            $0.all = policy.includesAll
            $0.keepDuration = policy.keepDuration
            $0.filters = policy.filters
            $0.reservedSpace = policy.reservedBytes
            $0.maxUsedSpace = policy.bytesMax
            $0.minFreeSpace = policy.freeBytesMin
        }
    }
}
