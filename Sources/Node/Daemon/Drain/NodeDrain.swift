internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Coordinator
internal import Execution
package import Interfaces
internal import Logging
internal import Scheduler
internal import SwiftProtobuf
internal import Synchronization

/// Cordons, drains and uncordons this node.
///
/// `DrainState` decides the steps of a drain.
struct NodeDrain: Sendable {
    typealias Listener = @Sendable (DrainProgress) async throws -> Void

    /// The interval at which the node's work is checked.
    ///
    /// The end of a replication pass is noticed at once.
    private static let pollInterval = Duration.milliseconds(100)
    /// The interval between progress messages, which lets a listener tell a slow drain from a lost node.
    private static let progressInterval = Duration.seconds(1)

    let name: String
    /// The default timeout of a drain.
    let timeout: Duration
    let components: [any NodeComponent]
    let tracker: DrainTracker
    let cluster: ClusterShell
    let builds: BuildController
    let executor: Executor
    let counters: RuntimeCounters

    private var admissionGate: AdmissionGate { tracker.admissionGate }

    /// Cordons the node, or returns it to service, which also ends a drain.
    func setCordoned(_ isCordoned: Bool) async throws(DrainError) {
        guard isCordoned || !tracker.isStopping.load(ordering: .acquiring) else {
            throw DrainError("node \(name) is stopping; it returns to service when it is restarted")
        }
        if !isCordoned { admissionGate.refusal = nil }
        await cluster.setDraining(isCordoned)
    }

    /// Drains the node and reports the progress.
    ///
    /// The node stays out of service however the drain ends.
    ///
    /// A drain with `beforeStop` cannot be undone.
    ///
    /// - Throws: `DrainError` if it is uncordoned, `CancellationError`, or the error of `onProgress`.
    func run(within timeout: Duration?, beforeStop: Bool = false, onProgress: Listener) async throws {
        if beforeStop { tracker.isStopping.store(true, ordering: .releasing) }
        admissionGate.refusal =
            tracker.isStopping.load(ordering: .acquiring)
            ? "node \(name) is stopping and accepts no new builds; use another node of its cluster"
            : "node \(name) is drained and accepts no new builds; use another node of its cluster, or `peerbuild uncordon \(name)`"
        await cluster.setDraining(true)
        let timeout = timeout ?? self.timeout
        tracker.lastProgress.withLock { $0 = nil }
        let replicators = components.compactMap { $0.drainReplicator() }
        let (status, timedOut) = try await drive(timeout, replicators, onProgress)
        let (end, elapsed) = (await formatter(status, replicators), timedOut ? timeout : nil)
        // Every scope sees the dashboard, and the cause may name a cache mount or a file of another.
        tracker.lastProgress.withLock { $0 = end.last(after: elapsed, showsCause: false).text }
        try await onProgress(end.last(after: elapsed, showsCause: true))
    }

    private func formatter(_ status: DrainState.Status, _ replicators: [any DrainReplicator]) async -> DrainFormatter {
        var remainders: [DrainRemainder] = []
        for replicator in replicators { remainders.append(await replicator.remainder) }
        return DrainFormatter(node: name, status, remainders)
    }

    private enum Wakeup { case poll, passEnded }

    /// Runs the drain.
    ///
    /// Returns the last observation, and whether the drain timed out.
    private func drive(
        _ timeout: Duration, _ replicators: [any DrainReplicator], _ onProgress: Listener
    ) async throws -> (DrainState.Status, timedOut: Bool) {
        try await withThrowingTaskGroup(of: Wakeup.self) { group in
            defer { group.cancelAll() }
            let began = ContinuousClock.now
            var state = DrainState(timeout: timeout)
            var (isReplicating, reportedAt, wakeup) = (false, began, Wakeup.poll)
            while true {
                guard admissionGate.refusal != nil else {
                    throw DrainError("node \(name) was uncordoned before its drain finished")
                }
                let status = status(isReplicating: isReplicating)
                for action in state.actions(for: status, after: .now - began) {
                    switch action {
                    case .end(let timedOut): return (status, timedOut)
                    case .evictSteps: executor.evictions.evict()
                    case .migrateBuilds: admissionGate.migratesBuilds = true
                    case .replicate:
                        isReplicating = true
                        group.addTask {
                            for replicator in replicators { await replicator.replicateForDrain() }
                            return .passEnded
                        }
                    }
                }
                if .now - reportedAt >= Self.progressInterval {
                    reportedAt = .now
                    let progress: DrainProgress = await formatter(status, replicators).underWay
                    tracker.lastProgress.withLock { $0 = progress.text }
                    try await onProgress(progress)
                }
                if wakeup == .poll {
                    group.addTask {
                        try await Task.sleep(for: Self.pollInterval)
                        return .poll
                    }
                }
                wakeup = try await group.next() ?? .poll
                try Task.checkCancellation()
                if wakeup == .passEnded { isReplicating = false }
            }
        }
    }

    private func status(isReplicating: Bool) -> DrainState.Status {
        var status = DrainState.Status()
        status.builds = max(builds.views(for: .unrestricted).count, admissionGate.activeClients(at: .now))
        // Steps whose coordinator was lost have a slot but no stream.
        let slots = executor.slots.current
        status.steps = max(tracker.peerCalls, slots.running + slots.queued)
        status.resultCount = counters.current.verticesExecuted
        status.hasTargets = !cluster.peersInService.isEmpty
        status.isReplicating = isReplicating
        return status
    }
}

/// The reason why a node was not drained or uncordoned.
struct DrainError: Error, CustomStringConvertible {
    let description: String

    init(_ description: String) { self.description = description }
}

/// Formats the progress of a drain.
struct DrainFormatter {
    private let node: String
    /// The work and data that would be lost if the node stopped now.
    private let remaining: [String]
    private let summary: String
    /// The reason why something is not replicated.
    private let lastError: String?

    init(node: String, _ status: DrainState.Status, _ remainders: [DrainRemainder]) {
        self.node = node
        let left = remainders.filter { $0.count > 0 }
        lastError = left.compactMap(\.lastError).first
        summary = remainders.compactMap(\.summary).joined(separator: ", ")
        let work = [(status.builds, "build"), (status.steps, "step")].filter { $0.0 > 0 }.map { Self.count($0.0, $0.1) }
        remaining = work + left.map { Self.count($0.count, $0.noun) + " without a replica on a node in service" }
    }

    private static func count(_ count: Int, _ noun: String) -> String { "\(count) \(noun)\(count == 1 ? "" : "s")" }

    var underWay: DrainProgress {
        let state =
            remaining.isEmpty ? "is looking for results to replicate" : "has " + remaining.joined(separator: ", ")
        return DrainProgress(.underWay, "node \(node) is draining: it \(state)")
    }

    /// Returns the final message.
    ///
    /// `timeout` is set if the drain timed out.
    func last(after timeout: Duration?, showsCause: Bool) -> DrainProgress {
        guard timeout != nil || !remaining.isEmpty else {
            return DrainProgress(.complete, "node \(node) is drained: \(summary)")
        }
        var text = "node \(node) is not drained" + (timeout.map { " after \($0.components.seconds) s" } ?? "")
        text +=
            remaining.isEmpty ? ": some results may not be replicated" : ": it has " + remaining.joined(separator: ", ")
        if showsCause, let lastError { text += " (\(lastError))" }
        return DrainProgress(.incomplete, text)
    }
}

/// The drain operations of the client API and of a shutdown.
extension Node {
    /// Decides which clients may start builds on this node.
    package var admissionGate: AdmissionGate { status.drain.admissionGate }

    package func setDraining(node name: String, _ draining: Bool) async throws {
        try await drains.send(.with { $0.cordon = draining }, to: name) { _ in }
    }

    package func drain(
        node name: String?, within timeout: Duration?,
        onProgress: @escaping @Sendable (DrainProgress) async throws -> Void
    ) async throws {
        var request = DrainService.Request()
        if let timeout { request.timeoutMilliseconds = UInt32(clamping: timeout.nanoseconds / 1_000_000) }
        try await drains.send(request, to: name, onProgress: onProgress)
    }

    /// Drains the node before shutdown and logs the progress.
    ///
    /// Returns at once if the task is cancelled.
    package func drainBeforeStop() async {
        guard settings.cluster.drainTimeout > .zero else { return }
        let last = Mutex("")
        try? await drains.own.run(within: nil, beforeStop: true) { [logger] progress in
            guard last.withLock({ exchange(&$0, with: progress.text) }) != progress.text else { return }
            let hint = progress.state == .underWay ? "; a second signal stops it at once" : ""
            logger.notice("\(progress.text)\(hint)")
        }
    }
}
