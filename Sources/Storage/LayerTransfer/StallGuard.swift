internal import ClusterModel
internal import Synchronization
internal import Tasks
internal import Transfer

/// A callback for each sign of progress from a peer.
typealias ProgressReport = @Sendable (StallDetector.Progress) -> Void

/// Runs an exchange; if the peer stalls according to `limits`, resets the stream and throws `failure`.
func withStallGuard<Value: Sendable>(
    on stream: any PeerStream, _ limits: TransferLimits, failure: TransferError,
    _ body: @escaping @Sendable (_ reportProgress: @escaping ProgressReport) async throws -> Value
) async throws -> Value {
    let start = ContinuousClock.now
    let detector = Mutex(StallDetector(limits, at: .zero))
    @Sendable func now() -> MonotonicInstant { .zero + start.duration(to: .now) }
    return try await firstToEnd { () async throws -> Value in
        try await withTaskCancellationHandler {
            try await body { progress in detector.withLock { $0.record(progress, at: now()) } }
        } onCancel: {
            stream.reset()
        }
    } or: {
        while let pause = detector.withLock({ $0.isStalled(at: now()) ? nil : $0.nextCheck - now() }) {
            // More frequent checks would only cost CPU time.
            try await Task.sleep(for: max(pause, .milliseconds(1)))
        }
        throw failure
    }
}
