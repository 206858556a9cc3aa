internal import CacheMounts
internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Coordinator
internal import Execution
package import Interfaces
internal import Logging
internal import SavedImages
internal import Scheduler
internal import Solver
internal import SwiftProtobuf
internal import Synchronization

/// Cordons, drains and uncordons this node.
///
/// `DrainState` decides the steps of a drain.
final class NodeDrain: Sendable {
    typealias Listener = @Sendable (DrainProgress) async throws -> Void

    /// The interval at which the node's work is checked.
    ///
    /// The end of a replication pass is noticed at once.
    private static let pollInterval = Duration.milliseconds(100)
    /// The interval between progress messages, which lets a listener tell a slow drain from a lost node.
    private static let progressInterval = Duration.seconds(1)

    let admissionGate = AdmissionGate()
    private let name: String
    /// The default timeout of a drain.
    private let timeout: Duration
    private let stores: NodeStores
    private let peers: ClusterComponents
    private let executing: ExecutionParts
    private let builds: BuildController
    private let images: SavedImageService
    /// The reason why the last pass could not copy a saved image.
    private let imageError = Mutex<String?>(nil)
    /// The number of steps and exports that this node runs for other nodes.
    private let peerCalls = Mutex(0)
    private let isStopping = Atomic(false)
    private let lastMessage = Mutex<String?>(nil)

    /// The last progress message, for the dashboard.
    var lastProgress: String? { lastMessage.withLock(\.self) }

    init(
        _ settings: NodeConfiguration, stores: NodeStores, peers: ClusterComponents, executing: ExecutionParts,
        builds: BuildController, images: SavedImageService
    ) {
        (name, timeout) = (settings.name, settings.cluster.drainTimeout)
        self.stores = stores
        self.peers = peers
        self.executing = executing
        self.builds = builds
        self.images = images
    }

    /// Cordons the node, or returns it to service, which also ends a drain.
    func setCordoned(_ isCordoned: Bool) async throws(DrainError) {
        guard isCordoned || !isStopping.load(ordering: .acquiring) else {
            throw DrainError("node \(name) is stopping; it returns to service when it is restarted")
        }
        if !isCordoned { admissionGate.refusal = nil }
        await peers.cluster.setDraining(isCordoned)
    }

    /// Runs `body`, which serves a peer's call, and makes a drain wait for it if its service requires that.
    func counting(_ service: PeerService, _ body: () async throws -> Void) async throws {
        guard service.delaysDrain else { return try await body() }
        peerCalls.withLock { $0 += 1 }
        defer { peerCalls.withLock { $0 -= 1 } }
        try await body()
    }

    /// Whether a step or an export of another node's build is here.
    var hasPeerCalls: Bool { peerCalls.withLock { $0 > 0 } }

    /// Drains the node and reports the progress.
    ///
    /// The node stays out of service however the drain ends.
    ///
    /// A drain with `beforeStop` cannot be undone.
    ///
    /// - Throws: `DrainError` if it is uncordoned, `CancellationError`, or the error of `onProgress`.
    func run(within timeout: Duration?, beforeStop: Bool = false, onProgress: Listener) async throws {
        if beforeStop { isStopping.store(true, ordering: .releasing) }
        admissionGate.refusal =
            isStopping.load(ordering: .acquiring)
            ? "node \(name) is stopping and accepts no new builds; use another node of its cluster"
            : "node \(name) is drained and accepts no new builds; use another node of its cluster, or `peerbuild uncordon \(name)`"
        await peers.cluster.setDraining(true)
        let replicator = Replicator(
            copies: 1, costMin: 0, stores: stores, records: executing.records, digests: peers.digests,
            dialer: peers.cluster)
        let timeout = timeout ?? self.timeout
        lastMessage.withLock { $0 = nil }
        let mounts = MountReplicator(executing.mounts)
        let (status, timedOut) = try await drive(timeout, replicator, mounts, onProgress)
        try await onProgress(
            remembering(
                await formatter(status, replicator, mounts).last(after: timedOut ? timeout : nil)))
    }

    private func formatter(
        _ status: DrainState.Status, _ results: Replicator, _ mounts: MountReplicator
    ) async -> DrainFormatter {
        await DrainFormatter(
            node: name, status, results, mounts, images: (images.imagesToHandOver, imageError.withLock(\.self)))
    }

    private func remembering(_ progress: DrainProgress) -> DrainProgress {
        lastMessage.withLock { $0 = progress.text }
        return progress
    }

    private enum Wakeup { case poll, passEnded }

    /// Runs the drain.
    ///
    /// Returns the last observation, and whether the drain timed out.
    private func drive(
        _ timeout: Duration, _ replicator: Replicator, _ mounts: MountReplicator, _ onProgress: Listener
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
                    case .evictSteps: executing.executor.evictions.evict()
                    case .migrateBuilds: admissionGate.migratesBuilds = true
                    case .replicate:
                        isReplicating = true
                        group.addTask {
                            // Unlike results, saved images are not rebuilt on demand.
                            let failure = await self.images.handOver()
                            self.imageError.withLock { $0 = failure }
                            await replicator.runPass()
                            await mounts.runPass()
                            return .passEnded
                        }
                    }
                }
                if .now - reportedAt >= Self.progressInterval {
                    reportedAt = .now
                    try await onProgress(
                        remembering(await formatter(status, replicator, mounts).underWay))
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
        let slots = executing.slots.current
        status.steps = max(peerCalls.withLock { $0 }, slots.running + slots.queued)
        status.resultCount = executing.counters.current.verticesExecuted
        status.hasTargets = !peers.cluster.peersInService.isEmpty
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
    private let status: Replicator.Status
    /// The reason why something is not replicated.
    private let lastError: String?

    init(
        node: String, _ nodeStatus: DrainState.Status, _ results: Replicator, _ mounts: MountReplicator,
        images: (remaining: Int, lastError: String?) = (0, nil)
    ) async {
        self.node = node
        let (status, mountsLeft, mountError) = await (results.status, mounts.remaining, mounts.lastError)
        self.status = status
        lastError = status.remaining > 0 ? status.lastError : mountsLeft > 0 ? mountError : images.lastError
        remaining = [
            (nodeStatus.builds, "build", ""), (nodeStatus.steps, "step", ""),
            (status.remaining, "result", " without a replica on a node in service"),
            (mountsLeft, "cache mount", " without a replica on a node in service"),
            (images.remaining, "saved image", " without a replica on a node in service"),
        ].filter { $0.0 > 0 }.map { Self.count($0.0, $0.1) + $0.2 }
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
    func last(after timeout: Duration?) -> DrainProgress {
        guard timeout != nil || !remaining.isEmpty else {
            let moved = status.bytes < 10_000_000 ? "\(status.bytes / 1_000) kB" : "\(status.bytes / 1_000_000) MB"
            let results = "other nodes have its \(Self.count(status.complete, "result")) (\(moved) transferred)"
            return DrainProgress(
                .complete, "node \(node) is drained: \(status.complete == 0 ? "it has no results" : results)")
        }
        var text = "node \(node) is not drained" + (timeout.map { " after \($0.components.seconds) s" } ?? "")
        text +=
            remaining.isEmpty ? ": some results may not be replicated" : ": it has " + remaining.joined(separator: ", ")
        if let lastError { text += " (\(lastError))" }
        return DrainProgress(.incomplete, text)
    }
}

/// The drain operations of the client API and of a shutdown.
extension Node {
    /// Decides which clients may start builds on this node.
    package var admissionGate: AdmissionGate { server.drains.own.admissionGate }

    package func setDraining(node name: String, _ draining: Bool) async throws {
        try await server.drains.send(.with { $0.cordon = draining }, to: name) { _ in }
    }

    package func drain(
        node name: String?, within timeout: Duration?,
        onProgress: @escaping @Sendable (DrainProgress) async throws -> Void
    ) async throws {
        var request = DrainService.Request()
        if let timeout { request.timeoutMilliseconds = UInt32(clamping: timeout.nanoseconds / 1_000_000) }
        try await server.drains.send(request, to: name, onProgress: onProgress)
    }

    /// Drains the node before shutdown and logs the progress.
    ///
    /// Returns at once if the task is cancelled.
    package func drainBeforeStop() async {
        guard settings.cluster.drainTimeout > .zero else { return }
        let last = Mutex("")
        try? await server.drains.own.run(within: nil, beforeStop: true) { [logger] progress in
            guard last.withLock({ exchange(&$0, with: progress.text) }) != progress.text else { return }
            let hint = progress.state == .underWay ? "; a second signal stops it at once" : ""
            logger.notice("\(progress.text)\(hint)")
        }
    }
}
