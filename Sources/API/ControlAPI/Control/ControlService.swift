internal import GoFormats
internal import Protos
internal import GarbageCollection
internal import FoundationEssentials
internal import GRPCCore
internal import Logging
internal import Interfaces
internal import SwiftProtobuf

/// `moby.buildkit.v1.Control`: builds, their sessions and status, and what the node is and keeps.
struct ControlService: Moby_Buildkit_V1_Control.ServiceProtocol {
    let backend: any BuildBackend
    let cache: any LocalCache
    let history: any BuildHistory
    let builds: BuildRegistry
    let sessions: SessionRegistry
    let shutdown: ServerShutdown
    let watch: BuildWatch
    let logger: Logger

    func listWorkers(
        request: ServerRequest<Moby_Buildkit_V1_ListWorkersRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_ListWorkersResponse> {
        let filters = try RPCError.validatingFilter { try ContainerdFilter(request.message.filter) }
        let worker = backend.worker
        let matches = filters.matches { key in
            if key == "id" { return worker.id }
            return key.hasPrefix("labels.") ? worker.labels[String(key.dropFirst("labels.".count))] : nil
        }
        return ServerResponse(message: .with { $0.record = matches ? [WorkerMessage.record(worker)] : [] })
    }

    func info(
        request: ServerRequest<Moby_Buildkit_V1_InfoRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_InfoResponse> {
        ServerResponse(message: .with { $0.buildkitVersion = WorkerMessage.version(backend.worker) })
    }

    func diskUsage(
        request: ServerRequest<Moby_Buildkit_V1_DiskUsageRequest>, context: ServerContext
    ) async throws -> ServerResponse<Moby_Buildkit_V1_DiskUsageResponse> {
        let filters = try RPCError.validatingFilter { try UsageFilter(request.message.filter) }
        let report = try await BuildFailure.translated { try await cache.diskUsage() }
        let oldest = UnixTime.now() - max(0, request.message.ageLimit)
        let records = report.records.filter { record in
            guard request.message.ageLimit == 0 || (record.lastUsed ?? record.created) <= oldest else { return false }
            return filters.matches(record)
        }
        return ServerResponse(message: .with { $0.record = records.map(UsageMessage.record) })
    }

    func prune(
        request: ServerRequest<Moby_Buildkit_V1_PruneRequest>, context: ServerContext
    ) async throws -> StreamingServerResponse<Moby_Buildkit_V1_UsageRecord> {
        let policy = UsageMessage.policy(request.message)
        // Before the stream begins: a filter that cannot be read is the client's fault.
        try RPCError.validatingFilter { try UsageFilter(policy.filters) }
        return StreamingServerResponse { writer in
            let report = try await BuildFailure.translated { try await cache.diskUsage() }
            var plan = GCPlan(report, now: UnixTime.now())
            try plan.apply(policy)
            guard !plan.removals.isEmpty else { return [:] }
            try await BuildFailure.translated { [removals = plan.removals] in
                try await cache.removeUsage(removals) { try await writer.write(UsageMessage.record($0)) }
            }
            return [:]
        }
    }

}
