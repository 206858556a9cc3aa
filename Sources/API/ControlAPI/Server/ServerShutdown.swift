internal import GRPCCore
internal import Tasks

/// The shutdown of a server, which starts once and has a grace period.
final class ServerShutdown: Sendable {
    private let begun = Promise<Duration>()

    var hasBegun: Bool { begun.outcome != nil }

    /// Waits for the shutdown to start and returns its grace period.
    ///
    /// Throws `CancellationError`.
    var grace: Duration {
        get async throws { try await begun.value }
    }

    /// Starts the shutdown; later calls have no effect.
    func begin(grace: Duration) { begun.fulfil(grace) }
}

/// Runs `operation` in a task that is cancelled when the client cancels its RPC or disconnects.
///
/// gRPC signals that only through the context, not by cancelling the task. It also signals all calls when the server
/// starts to shut down; those keep running for the grace period, so that they can still respond.
func cancelledByClient<Value: Sendable>(
    _ context: ServerContext, _ shutdown: ServerShutdown, onCancel: @escaping @Sendable () async -> Void = {},
    _ operation: @escaping @Sendable () async throws -> Value
) async throws -> Value {
    try await firstToEnd(operation) {
        try await context.cancellation.cancelled
        // Never settled: the wait ends with the operation or with the server.
        if shutdown.hasBegun { try await Promise<Void>().value }
        await onCancel()
        throw CancellationError()
    }
}
