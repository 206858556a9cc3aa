internal import CacheMap
internal import ClusterModel
internal import DashboardModel
internal import Logging
internal import Cluster
internal import Interfaces
internal import Solver
internal import Synchronization
internal import Tasks

/// Waits for the right to execute a key, and shows meanwhile what the node that has it does.
struct ClaimWaiter: Sendable {
    /// How long the last output of a step that has ended elsewhere is waited for.
    private static let farewellLimit = Duration.seconds(2)
    /// A claim is granted a moment before its run can be joined.
    private static let retryDelay = Duration.milliseconds(250)

    let claims: Claims
    let runs: SharedRuns
    let remote: RemoteExecution
    let logger: Logger

    private var dialer: any PeerDialer { remote.dialer }

    private enum Event: Sendable {
        case answer(ClaimAnswer)
        case outputEnded
        case late
    }

    func acquire(
        for execution: StepRequest, rejecting: PeerID?, _ observer: StepRequest.Observer
    ) async throws -> ClaimAnswer {
        let (holders, told) = AsyncStream.makeStream(of: PeerID.self, bufferingPolicy: .bufferingNewest(1))
        let listening = Listening()
        return try await withThrowingTaskGroup(of: Event.self) { group in
            defer { group.cancelAll() }
            group.addTask {
                defer { told.finish() }
                return .answer(
                    try await claims.acquire(execution.key, rejecting: rejecting) { holder in
                        listening.holder.withLock { $0 = holder }
                        told.yield(holder)
                    })
            }
            group.addTask {
                for await holder in holders { await follow(execution, at: holder, observer, listening) }
                return .outputEnded
            }
            var answer: ClaimAnswer?
            while let event = try await group.next() {
                if case .answer(let value) = event {
                    answer = value
                    if case .outcome = value, listening.isOn.withLock(\.self) {
                        group.addTask {
                            try await dialer.clock.sleep(for: Self.farewellLimit)
                            return .late
                        }
                        continue
                    }
                }
                if let answer { return answer }
            }
            throw CancellationError()
        }
    }

    /// Shows what the run at `holder` shows, until it ends.
    private func follow(
        _ execution: StepRequest, at holder: PeerID, _ observer: StepRequest.Observer, _ listening: Listening
    ) async {
        let reason = "\(StepActivity.followingWait), which runs this step on \(dialer.name(of: holder))"
        try? await WaitNotice.during(reason, observer.progress, clock: dialer.clock) { _ in
            while listening.holder.withLock(\.self) == holder, try await !join(execution, at: holder, observer, listening) {
                try await dialer.clock.sleep(for: Self.retryDelay)
            }
        }
    }

    /// False when nothing of that key runs there, or not yet.
    private func join(
        _ execution: StepRequest, at holder: PeerID, _ observer: StepRequest.Observer, _ listening: Listening
    ) async throws -> Bool {
        defer { listening.isOn.withLock { $0 = false } }
        do {
            if holder == dialer.selfID {
                guard let run = runs.run(of: execution.key) else { return false }
                listening.isOn.withLock { $0 = true }
                return try await run.follow(.init(execution, observer)) != nil
            }
            return try await remote.join(execution, at: holder, observer) {
                listening.isOn.withLock { $0 = true }
            }
        } catch {
            // The arbiter says what became of the claim; this was only its output.
            try Task.checkCancellation()
            logger.debug(
                "the output of another node's step ended",
                metadata: ["node": "\(dialer.name(of: holder))", "error": "\(error)"])
            return true
        }
    }
}

/// Whether output comes from another run now.
private final class Listening: Sendable {
    /// The node that currently holds the claim.
    let holder = Mutex<PeerID?>(nil)
    let isOn = Mutex(false)
}
