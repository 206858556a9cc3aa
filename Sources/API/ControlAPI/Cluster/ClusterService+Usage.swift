internal import Protos
internal import GarbageCollection
internal import GRPCCore
internal import Interfaces
internal import SwiftProtobuf

/// `peerbuild du` and `peerbuild prune`.
extension ClusterService {
    func diskUsage(
        request: Peerbuild_V1_ClusterUsageRequest, response: RPCWriter<Peerbuild_V1_NodeUsage>, context: ServerContext
    ) async throws {
        try RPCError.validatingFilter { try UsageFilter(request.filter) }
        try await tell(.list(filters: request.filter), at: request.nodes, response)
    }

    func prune(
        request: Peerbuild_V1_ClusterPruneRequest, response: RPCWriter<Peerbuild_V1_NodeUsage>, context: ServerContext
    ) async throws {
        let policy = UsageMessage.policy(request.prune)
        try RPCError.validatingFilter { try UsageFilter(policy.filters) }
        try await tell(.prune(policy), at: request.nodes, response)
    }

    private func tell(
        _ request: UsageRequest, at nodes: [String], _ response: RPCWriter<Peerbuild_V1_NodeUsage>
    ) async throws {
        try await Self.failing(with: .notFound) {
            try await cluster.usage(request, at: nodes) { try await response.write(Self.message($1, of: $0)) }
        }
    }

    private static func message(_ news: UsageNews, of node: String) -> Peerbuild_V1_NodeUsage {
        .with {
            $0.node = node
            switch news {
            case .record(let usage): $0.record = UsageMessage.record(usage)
            case .done(let disk):
                $0.done.free = disk.free
                $0.done.total = disk.total
            case .failed(let reason): $0.error = reason
            case .absent(let reason): $0.absence = reason
            }
        }
    }
}
