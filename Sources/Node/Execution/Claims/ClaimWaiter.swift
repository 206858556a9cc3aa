internal import Cluster
internal import ClusterModel
internal import DashboardModel
internal import Interfaces
internal import Logging
internal import Synchronization
internal import Tasks

/// Waits for the claim on a key, and streams the output of the current holder's run meanwhile.
final class ClaimWaiter: Sendable {
    /// The maximum wait for the remaining output of a step that has ended on another node.
    private static let finalOutputTimeout = Duration.seconds(2)
    /// A claim is granted shortly before its run can be joined.
    private static let retryDelay = Duration.milliseconds(250)

    private let executor: Executor
    private let execution: StepRun
    private let observer: StepRequest.Observer
    /// Tells the followed run whether this waiter leaves it because its client has cancelled.
    private let link: RequesterConnection
    /// The node that currently holds the claim.
    private let currentHolder = Mutex<PeerID?>(nil)
    private let isStreaming = Mutex(false)

    private var dialer: any PeerDialer { executor.dialer }

    init(_ executor: Executor, for execution: StepRun, _ observer: StepRequest.Observer) {
        self.executor = executor
        self.execution = execution
        self.observer = observer
        link = RequesterConnection(within: execution.link)
    }

    func acquire(rejecting: PeerID?) async throws -> ClaimResponse {
        let (holders, holderUpdates) = AsyncStream.makeStream(of: PeerID.self, bufferingPolicy: .bufferingNewest(1))
        return try await withThrowingTaskGroup(of: ClaimResponse?.self) { group in
            defer { group.cancelAll() }
            group.addTask { [self] in
                defer { holderUpdates.finish() }
                do {
                    return try await executor.claims.acquire(
                        execution.scopedKey, rejecting: rejecting, skipsSilentArbiters: true
                    ) { holder in
                        self.currentHolder.withLock { $0 = holder }
                        holderUpdates.yield(holder)
                    }
                } catch {
                    if !Task.isCancelled { link.markLost() }
                    throw error
                }
            }
            group.addTask {
                for await holder in holders { await self.follow(holder) }
                return nil
            }
            var response: ClaimResponse?
            while let event = try await group.next() {
                if let value = event {
                    response = value
                    // The holder has lost its claim but may still run the step, whose cache mounts are half written.
                    if case .granted = value { link.markLost() }
                    if case .outcome = value, isStreaming.withLock(\.self) {
                        group.addTask {
                            try await self.dialer.clock.sleep(for: Self.finalOutputTimeout)
                            return nil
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
    private func follow(_ holder: PeerID) async {
        let reason = "\(StepActivity.followingWait), which runs this step on \(dialer.name(of: holder))"
        try? await WaitNotice.during(reason, observer.progress, clock: dialer.clock) { isOver in
            while currentHolder.withLock(\.self) == holder, try await !join(at: holder, ifOwn: isOver) {
                try await dialer.clock.sleep(for: Self.retryDelay)
            }
        }
    }

    /// Joins the holder's run; returns false if the key is not running there, or not yet.
    ///
    /// `ifOwn` is called if the step's own build has started that run, before a failover.
    private func join(at holder: PeerID, ifOwn: @escaping @Sendable () -> Void) async throws -> Bool {
        defer { isStreaming.withLock { $0 = false } }
        do {
            if holder == dialer.selfID {
                guard let run = executor.runs.run(of: execution.scopedKey) else { return false }
                isStreaming.withLock { $0 = true }
                if run.build == execution.build.id { ifOwn() }
                return try await run.follow(.init(observer: observer, session: execution.session, link: link)) != nil
            }
            return try await executor.remote.join(execution, at: holder, over: link, observer) { isOwn in
                if isOwn { ifOwn() }
                self.isStreaming.withLock { $0 = true }
            }
        } catch {
            // The arbiter reports the claim's outcome; this stream only carried output.
            try Task.checkCancellation()
            executor.logger.debug(
                "lost the log stream of a step on another node",
                metadata: ["node": "\(dialer.name(of: holder))", "error": "\(error)"])
            return true
        }
    }
}
