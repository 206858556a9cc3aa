internal import Cluster
internal import ClusterModel
internal import DashboardModel
internal import Interfaces
internal import Logging
internal import Synchronization
internal import Tasks

/// Waits for the claim on a key, and streams the output of the current holder's run meanwhile.
struct ClaimWaiter: Sendable {
    /// The maximum wait for the remaining output of a step that has ended on another node.
    private static let finalOutputTimeout = Duration.seconds(2)
    /// A claim is granted shortly before its run can be joined.
    private static let retryDelay = Duration.milliseconds(250)

    let claims: ClaimClient
    let runs: SharedRuns
    let remote: RemoteExecution
    let logger: Logger

    private var dialer: any PeerDialer { remote.dialer }

    private enum Event: Sendable {
        case response(ClaimResponse)
        case outputEnded
        case timedOut
    }

    func acquire(
        for execution: StepRequest, rejecting: PeerID?, _ observer: StepRequest.Observer
    ) async throws -> ClaimResponse {
        let (holders, holderUpdates) = AsyncStream.makeStream(of: PeerID.self, bufferingPolicy: .bufferingNewest(1))
        let following = FollowState()
        return try await withThrowingTaskGroup(of: Event.self) { group in
            defer { group.cancelAll() }
            group.addTask {
                defer { holderUpdates.finish() }
                return .response(
                    try await claims.acquire(execution.key, rejecting: rejecting) { holder in
                        following.holder.withLock { $0 = holder }
                        holderUpdates.yield(holder)
                    })
            }
            group.addTask {
                for await holder in holders { await follow(execution, at: holder, observer, following) }
                return .outputEnded
            }
            var response: ClaimResponse?
            while let event = try await group.next() {
                if case .response(let value) = event {
                    response = value
                    if case .outcome = value, following.isStreaming.withLock(\.self) {
                        group.addTask {
                            try await dialer.clock.sleep(for: Self.finalOutputTimeout)
                            return .timedOut
                        }
                        continue
                    }
                }
                if let response { return response }
            }
            throw CancellationError()
        }
    }

    /// Streams the output of the run at `holder` until it ends.
    private func follow(
        _ execution: StepRequest, at holder: PeerID, _ observer: StepRequest.Observer, _ following: FollowState
    ) async {
        let reason = "\(StepActivity.followingWait), which runs this step on \(dialer.name(of: holder))"
        try? await WaitNotice.during(reason, observer.progress, clock: dialer.clock) { _ in
            while following.holder.withLock(\.self) == holder,
                try await !join(execution, at: holder, observer, following)
            {
                try await dialer.clock.sleep(for: Self.retryDelay)
            }
        }
    }

    /// Joins the holder's run; returns false if the key is not running there, or not yet.
    private func join(
        _ execution: StepRequest, at holder: PeerID, _ observer: StepRequest.Observer, _ following: FollowState
    ) async throws -> Bool {
        defer { following.isStreaming.withLock { $0 = false } }
        do {
            if holder == dialer.selfID {
                guard let run = runs.run(of: execution.key) else { return false }
                following.isStreaming.withLock { $0 = true }
                return try await run.follow(.init(execution, observer)) != nil
            }
            return try await remote.join(execution, at: holder, observer) {
                following.isStreaming.withLock { $0 = true }
            }
        } catch {
            // The arbiter reports the claim's outcome; this stream only carried output.
            try Task.checkCancellation()
            logger.debug(
                "lost the log stream of a step on another node",
                metadata: ["node": "\(dialer.name(of: holder))", "error": "\(error)"])
            return true
        }
    }
}

/// The state of following another run's output.
private final class FollowState: Sendable {
    /// The node that currently holds the claim.
    let holder = Mutex<PeerID?>(nil)
    let isStreaming = Mutex(false)
}
