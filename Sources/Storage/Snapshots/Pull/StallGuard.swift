internal import ClusterModel
internal import Synchronization
internal import Transfer

/// A callback for each sign of progress from a peer.
typealias ProgressReport = @Sendable (StallDetector.Progress) -> Void

/// Runs an exchange; if the peer stalls according to `limits`, resets the stream and throws `failure`.
func withStallGuard<Value: Sendable>(
    on stream: any PeerStream, _ limits: TransferLimits, failure: TransferError,
    _ body: @escaping @Sendable (_ reportProgress: @escaping ProgressReport) async throws -> Value
) async throws -> Value {
    let monitor = ProgressMonitor(limits)
    return try await withThrowingTaskGroup(of: Value?.self) { group in
        group.addTask {
            try await withTaskCancellationHandler {
                try await body { monitor.note($0) }
            } onCancel: {
                stream.reset()
            }
        }
        group.addTask {
            while let pause = monitor.timeUntilNextCheck() { try await Task.sleep(for: pause) }
            return nil
        }
        defer { group.cancelAll() }
        guard let value = try await group.next() ?? nil else { throw failure }
        return value
    }
}

/// A thread-safe `StallDetector` on the process's clock.
private final class ProgressMonitor: Sendable {
    /// More frequent checks would only cost CPU time.
    private static let checkIntervalMin = Duration.milliseconds(1)

    private let clock = ContinuousClock()
    private let start = ContinuousClock().now
    private let watch: Mutex<StallDetector>

    init(_ limits: TransferLimits) { watch = Mutex(StallDetector(limits, at: .zero)) }

    private var now: MonotonicInstant { .zero + (clock.now - start) }

    func note(_ sign: StallDetector.Progress) {
        let now = now
        watch.withLock { $0.record(sign, at: now) }
    }

    /// Returns nil if the peer has stalled.
    func timeUntilNextCheck() -> Duration? {
        let now = now
        return watch.withLock { watch in
            watch.isStalled(at: now) ? nil : max(Self.checkIntervalMin, watch.nextCheck - now)
        }
    }
}
