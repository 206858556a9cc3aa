internal import Cluster
internal import ClusterCache
internal import ClusterModel
internal import Coordinator
internal import Execution
package import Interfaces
internal import Logging
internal import Solver
internal import Synchronization

/// Takes a node out of service and back: carries out what `DrainState` decides.
final class NodeDrain: Sendable {
    typealias Listener = @Sendable (DrainProgress) async throws -> Void

    /// Between two looks at the node's work; the end of a pass is seen at once.
    private static let lookPeriod = Duration.milliseconds(100)
    /// Between two pieces of news, so that a listener can tell a slow drain from a lost one.
    private static let newsPeriod = Duration.seconds(1)

    let door = AdmissionGate()
    let work = WorkForPeers()
    private let name: String
    /// For drains that name no limit.
    private let limit: Duration
    private let stores: NodeStores
    private let peers: PeerParts
    private let executing: ExecutionParts
    private let builds: BuildController
    private let isStopping = Atomic(false)
    private let words = Mutex<String?>(nil)

    /// How far the last drain has come, for the live page.
    var lastWords: String? { words.withLock(\.self) }

    init(_ settings: NodeConfiguration, stores: NodeStores, peers: PeerParts, executing: ExecutionParts, builds: BuildController)
    {
        (name, limit) = (settings.name, settings.cluster.drainTimeout)
        self.stores = stores
        self.peers = peers
        self.executing = executing
        self.builds = builds
    }

    /// Keeps new steps from the node, or takes it back into service as a whole, which ends a drain.
    func setCordoned(_ isCordoned: Bool) async throws(DrainError) {
        guard isCordoned || !isStopping.load(ordering: .acquiring) else { throw .stopping(name) }
        if !isCordoned { door.refusal = nil }
        await peers.cluster.setDraining(isCordoned)
    }

    /// Drains the node and tells how far that is; the node stays out of service, however the drain ends.
    ///
    /// Nothing takes back a drain that is `beforeStop`.
    ///
    /// - Throws: `DrainError.uncordoned`, `CancellationError`, and the errors of `tell`.
    func run(within limit: Duration?, beforeStop: Bool = false, tell: Listener) async throws {
        if beforeStop { isStopping.store(true, ordering: .releasing) }
        door.refusal =
            isStopping.load(ordering: .acquiring)
            ? "node \(name) is stopping and begins no more builds; use another node of its cluster"
            : "node \(name) is drained and begins no builds; use another node of its cluster, or `peerbuild uncordon \(name)`"
        await peers.cluster.setDraining(true)
        let giver = Replicator(
            copies: 1, costMin: 0, stores: stores, records: executing.records, digests: peers.digests,
            dialer: peers.cluster)
        let limit = limit ?? self.limit
        words.withLock { $0 = nil }
        let mounts = MountGiver(executing.mounts)
        let (sight, isLate) = try await follow(limit, giver, mounts, tell)
        try await tell(noted(await DrainFormatter(node: name, sight, giver, mounts).last(after: isLate ? limit : nil)))
    }

    private func noted(_ news: DrainProgress) -> DrainProgress {
        words.withLock { $0 = news.text }
        return news
    }

    private enum Wakening { case look, passEnded }

    /// Returns the last sight, and whether the limit has ended the drain.
    private func follow(
        _ limit: Duration, _ giver: Replicator, _ mounts: MountGiver, _ tell: Listener
    ) async throws -> (DrainState.Sight, isLate: Bool) {
        try await withThrowingTaskGroup(of: Wakening.self) { group in
            defer { group.cancelAll() }
            let began = ContinuousClock.now
            var course = DrainState(limit: limit)
            var (isCopying, told, wakening) = (false, began, Wakening.look)
            while true {
                guard door.refusal != nil else { throw DrainError.uncordoned(name) }
                let sight = sight(isCopying: isCopying)
                for order in course.orders(for: sight, after: .now - began) {
                    switch order {
                    case .end(let isLate): return (sight, isLate)
                    case .moveSteps: executing.executor.evictions.evict()
                    case .handOver: door.migratesBuilds = true
                    case .copy:
                        isCopying = true
                        group.addTask {
                            await giver.pass()
                            await mounts.pass()
                            return .passEnded
                        }
                    }
                }
                if .now - told >= Self.newsPeriod {
                    told = .now
                    try await tell(noted(await DrainFormatter(node: name, sight, giver, mounts).underWay))
                }
                if wakening == .look {
                    group.addTask {
                        try await Task.sleep(for: Self.lookPeriod)
                        return .look
                    }
                }
                wakening = try await group.next() ?? .look
                try Task.checkCancellation()
                if wakening == .passEnded { isCopying = false }
            }
        }
    }

    private func sight(isCopying: Bool) -> DrainState.Sight {
        var sight = DrainState.Sight()
        sight.builds = max(builds.views.count, door.activeClients(at: .now))
        // Steps whose home was lost have a slot and no stream.
        let slots = executing.slots.current
        sight.steps = max(work.count, slots.running + slots.queued)
        sight.made = executing.counters.current.verticesExecuted
        sight.hasTakers = !peers.cluster.peersInService.isEmpty
        sight.isCopying = isCopying
        return sight
    }
}

/// Why a node was not drained, or not taken back into service.
enum DrainError: Error, CustomStringConvertible {
    case stopping(String)
    case uncordoned(String)
    case ambiguous(String, ids: [PeerID])
    case unanswered(String, cause: String)
    case refused(String)

    var description: String {
        switch self {
        case .stopping(let node): "node \(node) is stopping; it is in service again after its next start"
        case .uncordoned(let node): "node \(node) was uncordoned before its drain was over"
        case .ambiguous(let node, let ids):
            "several members are called \"\(node)\"; name one by its id: \(ids.map { "\($0)" }.joined(separator: ", "))"
        case .unanswered(let node, let cause):
            "node \(node) has stopped or is unreachable (\(cause)); "
                + "see `peerbuild status`, or address it with --addr"
        case .refused(let reason): reason
        }
    }
}

/// Says for people how far a drain has come.
struct DrainFormatter {
    private let node: String
    /// The things that a stop would cost now.
    private let remains: [String]
    private let tally: Replicator.Tally
    /// Why something has no copy.
    private let obstacle: String?

    init(node: String, _ sight: DrainState.Sight, _ results: Replicator, _ mounts: MountGiver) async {
        self.node = node
        let (tally, mountsLeft, mountObstacle) = await (results.tally, mounts.left, mounts.obstacle)
        self.tally = tally
        obstacle = tally.left > 0 ? tally.obstacle : mountsLeft > 0 ? mountObstacle : nil
        remains = [
            (sight.builds, "build", ""), (sight.steps, "step", ""),
            (tally.left, "result", " without a copy on a node in service"),
            (mountsLeft, "cache mount", " without a copy on a node in service"),
        ].filter { $0.0 > 0 }.map { Self.count($0.0, $0.1) + $0.2 }
    }

    private static func count(_ count: Int, _ thing: String) -> String { "\(count) \(thing)\(count == 1 ? "" : "s")" }

    var underWay: DrainProgress {
        let state = remains.isEmpty ? "looks for results to hand over" : "has " + remains.joined(separator: ", ")
        return DrainProgress(.underWay, "node \(node) is draining: it \(state)")
    }

    /// `limit` is the time after which the drain was cut off, if it was.
    func last(after limit: Duration?) -> DrainProgress {
        guard limit != nil || !remains.isEmpty else {
            let moved = tally.bytes < 10_000_000 ? "\(tally.bytes / 1_000) kB" : "\(tally.bytes / 1_000_000) MB"
            let results = "other nodes have its \(Self.count(tally.kept, "result")), for which \(moved) moved"
            return DrainProgress(.complete, "node \(node) is drained: \(tally.kept == 0 ? "it has no results" : results)")
        }
        var text = "node \(node) is not drained" + (limit.map { " after \($0.components.seconds) s" } ?? "")
        text += remains.isEmpty ? ": it may have only copies of results" : ": it has " + remains.joined(separator: ", ")
        if let obstacle { text += " (\(obstacle))" }
        return DrainProgress(.incomplete, text)
    }
}

/// The drain operations of the client API and of a shutdown.
extension Node {
    /// Says which clients the node's client API lets begin builds.
    package var door: AdmissionGate { server.drains.own.door }

    package func setDraining(node name: String, _ draining: Bool) async throws {
        try await server.drains.ask(name, .cordon(draining)) { _ in }
    }

    package func drain(
        node name: String?, within limit: Duration?, tell: @escaping @Sendable (DrainProgress) async throws -> Void
    ) async throws {
        try await server.drains.ask(name, .drain(within: limit), tell: tell)
    }

    /// Drains the node for good, within its own limit, and logs how that goes; ends at once when the task is cancelled.
    package func drainBeforeStop() async {
        guard settings.cluster.drainTimeout > .zero else { return }
        let last = Mutex("")
        try? await server.drains.own.run(within: nil, beforeStop: true) { [logger] news in
            guard last.withLock({ exchange(&$0, with: news.text) }) != news.text else { return }
            let hint = news.state == .underWay ? "; a second signal stops it at once" : ""
            logger.notice("\(news.text)\(hint)")
        }
    }
}

/// The steps and pushes that other nodes have this node do: a drain waits for them.
final class WorkForPeers: Sendable {
    private let calls = Mutex(0)

    var count: Int { calls.withLock { $0 } }

    /// Counts the call, if it is such work, while `body` serves it.
    func during(_ service: PeerService, _ body: () async throws -> Void) async throws {
        guard service.delaysDrain else { return try await body() }
        calls.withLock { $0 += 1 }
        defer { calls.withLock { $0 -= 1 } }
        try await body()
    }
}
