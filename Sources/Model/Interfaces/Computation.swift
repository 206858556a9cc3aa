internal import PathPatterns
package import Tasks

/// Runs computations whose cost a client decides, such as the matching of its patterns against its files.
///
/// They stay outside Swift's thread pool, which serves all other clients.
package enum Computation {
    /// Returns the executor for a new computation: its own, or the one that all scopes of an untrusted tenant share.
    package static func executor(for account: (any DiskAccount)?) -> QueueExecutor {
        account?.untrustedTenant.map(QueueExecutor.named) ?? QueueExecutor()
    }

    /// Runs `body`, in which patterns stop matching once the task is cancelled; it must not store a result elsewhere.
    ///
    /// - Throws: `CancellationError` instead of whatever `body` has returned or thrown by then.
    package static func run<Value>(
        for account: (any DiskAccount)? = DiskWrite.account, _ body: () throws -> Value
    ) async throws -> Value {
        let result = await withTaskExecutorPreference(executor(for: account)) {
            Result {
                try Task.checkCancellation()
                return try GoPattern.$stopsWhenCancelled.withValue(true, operation: body)
            }
        }
        try Task.checkCancellation()
        return try result.get()
    }
}
