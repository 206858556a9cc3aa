internal import CacheMap
package import Cluster
internal import ClusterCache
package import ClusterModel
internal import Foundation
internal import GitSource
package import Interfaces
internal import LLB
internal import Scheduler
internal import Solver
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks
internal import Telemetry
internal import Worker

extension PeerService {
    /// Runs a step.
    package static let execute = Self("execute", delaysDrain: true)
}

/// Runs vertices for other nodes: the server of the `execute` service.
package struct ExecutionService: NodeComponent {
    static let inputsMax = 4_096
    /// More than a coordinator needs to list; it rejects any further node itself.
    private static let excludedNodesMax = 256
    /// The maximum number of snapshots to prefetch for one step.
    static let prefetchMax = 64

    package let executor: Executor
    var dialer: any PeerDialer { executor.dialer }
    /// Returns the client sessions of this node's own builds for a requester; nil if they have disconnected.
    let clients: @Sendable (Requester) async -> (any StepSession)?

    package init(executor: Executor, clients: @escaping @Sendable (Requester) async -> (any StepSession)?) {
        self.executor = executor
        self.clients = clients
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(.execute) { stream, _ in try await serve(stream) }
        services.register(.inputs) { stream, _ in try await serveInputs(stream) }
    }

    /// Runs the vertex that a peer sends, or lets the peer join the local run of its key, until the stream ends.
    package func serve(_ stream: any PeerStream) async throws {
        let request = try await stream.receive(Peerbuild_Peer_V1_ExecuteRequest.self)
        try await BuildTraceContext.joining(request.build.id) { try await serve(request, on: stream) }
    }

    private func serve(_ request: Peerbuild_Peer_V1_ExecuteRequest, on stream: any PeerStream) async throws {
        if !request.silentPeers.isEmpty {
            let ages = request.silentPeers.map { (PeerID(rawValue: $0.key), Duration.milliseconds($0.value)) }
            await dialer.addSilentPeers(Dictionary(uniqueKeysWithValues: ages))
        }
        let session = try await session(for: request)
        let link = RequesterConnection()
        // A request without an operation joins the run of the key.
        guard request.operation.isEmpty else {
            let execution = try Self.execution(request, session, link)
            do {
                return try await serve(stream, StepEventQueue(), link) {
                    try await executor.executeInSpan(caughtUp(execution), $0)
                }
            } catch is StepEvictions.Evicted where request.movable {
                try await stream.send(event(.draining))
                return await stream.finish()
            }
        }
        let key = CacheKey(try PeerMessage.digest(request.key)).scoped(try PeerMessage.scope(request.build.scope))
        guard let run = executor.runs.run(of: key) else {
            try await stream.send(Peerbuild_Peer_V1_ExecuteEvent.with { $0.notRunning = true })
            return await stream.finish()
        }
        let events = StepEventQueue()
        events.add(.with { $0.joined = run.build?.rawValue == request.build.id })
        try await serve(stream, events, link) { observer in
            let follower = SharedRun.Follower(observer: observer, session: session, link: link)
            guard let outcome = try await run.follow(follower) else { throw PeerCallError.ended }
            return outcome
        }
    }

    /// Learns what the coordinator knows to be invalid; if that fails, the step takes no cached result.
    private func caughtUp(_ execution: StepRequest) async -> StepRequest {
        let invalidations = executor.records.invalidations
        guard invalidations.checksum(forStepThatRefreshes: execution.refreshes) != execution.invalidationsChecksum,
            await !invalidations.catchUp(with: execution.coordinator)
        else { return execution }
        var uncached = execution
        uncached.ignoresCache = true
        return uncached
    }

    private func session(for request: Peerbuild_Peer_V1_ExecuteRequest) async throws -> (any StepSession)? {
        guard request.hasSession_p else { return nil }
        let (requester, coordinator) = (
            try PeerMessage.requester(request.requester), PeerID(rawValue: request.coordinator)
        )
        guard coordinator == dialer.selfID else {
            return RemoteSession(requester: requester, coordinator: coordinator, dialer: dialer)
        }
        // A peer that waits for a run on this node may do so for one of this node's own builds.
        return await clients(requester)
    }

    /// Streams a run's events, then its outcome.
    private func serve(
        _ stream: any PeerStream, _ events: StepEventQueue, _ link: RequesterConnection,
        _ run: @escaping @Sendable (StepRequest.Observer) async throws -> StepRequest.Outcome
    ) async throws {
        try await withThrowingTaskGroup(of: Peerbuild_Peer_V1_ExecuteEvent?.self) { group in
            group.addTask {
                defer { events.finish() }
                let outcome = try await run(events.observer)
                // Lease the outputs until the coordinator, which only learns of them now, renews the lease.
                executor.records.retain(
                    outcome.trees.flatMap(\.layers).map(\.id), for: BuildTraceContext.current?.build ?? "")
                return event(outcome)
            }
            group.addTask {
                try await link.detectingLoss { try await events.send(to: stream) }
                return nil
            }
            group.addTask {
                // An end or reset of the stream cancels the request; a message means that no client is the cause.
                var message: [UInt8]?
                defer { if message == nil, !Task.isCancelled { link.markCancelled() } }
                message = try await link.detectingLoss { try await stream.receive() }
                if let message, message != RequesterConnection.interruption { link.markLost() }
                throw CancellationError()
            }
            group.addTask { throw try await executor.evictions.next() }
            var last: Peerbuild_Peer_V1_ExecuteEvent?
            var ended = 0
            while ended < 2, let value = try await group.next() {
                ended += 1
                last = value ?? last
            }
            if let last { try await stream.send(last) }
            await stream.finish()
            group.cancelAll()
        }
    }

    private static func execution(
        _ request: Peerbuild_Peer_V1_ExecuteRequest, _ session: (any StepSession)?, _ link: RequesterConnection
    ) throws -> StepRequest {
        guard request.inputs.count <= inputsMax else { throw PeerCallError.malformed("\(request.inputs.count) inputs") }
        let operation = try Pb_Op(serializedBytes: request.operation)
        try OperationValidator.check(operation, inputs: request.inputs.count, name: request.name)
        var execution = StepRequest(
            requester: try PeerMessage.requester(request.requester), build: try PeerMessage.identity(request.build),
            coordinator: PeerID(rawValue: request.coordinator),
            operation: operation,
            resources: request.resources.isEmpty ? nil : try Pb_LinuxResources(serializedBytes: request.resources),
            name: request.name, key: CacheKey(try PeerMessage.digest(request.key)),
            aliases: try request.aliases.map { CacheKey(try PeerMessage.digest($0)) },
            inputs: try request.inputs.map(PeerMessage.input),
            session: session,
            ignoresCache: request.ignoresCache,
            prefetch: try request.prefetch.prefix(prefetchMax).map(PeerMessage.prefetch),
            isDebuggable: request.debuggable)
        execution.link = link
        execution.isFromPeer = true
        execution.refreshes = request.refreshes
        execution.generation = request.generation
        execution.invalidationsChecksum = request.invalidationsChecksum
        execution.lineage = try PeerMessage.lineage(request.lineage)
        execution.reads = try PeerMessage.lineage(request.reads)
        execution.constraints = try PeerMessage.constraints(request.constraints)
        if !request.gitObject.isEmpty {
            execution.revision = GitRevision(
                ref: request.gitRef, object: request.gitObject, credentials: request.gitCredentials)
        }
        execution.resetMounts = Set(request.resetMounts)
        execution.mountRequirements.required = PeerMessage.writes(request.mounts.required)
        execution.mountRequirements.preferred = PeerMessage.writes(request.mounts.preferred)
        execution.mountRequirements.emptied = request.mounts.emptied
        execution.mountRequirements.mayMove = request.mounts.mayMove
        execution.mountRequirements.isRepeat = request.mounts.isRepeat
        execution.starts = StepStarts(count: Int(request.starts))
        if request.exported {
            execution.export = ExpectedExport(attributes: request.exportAttributes, runsAtHolder: true)
        }
        execution.sourceMark = try PeerMessage.accessMark(request.sourceMark)
        let words = request.provenSources
        execution.provenSources = Set(
            (0..<words.count / 2).map { SourceID(high: words[2 * $0], low: words[2 * $0 + 1]) })
        if request.movable {
            execution.excludedNodes = request.excludedNodes.prefix(excludedNodesMax).map { PeerID(rawValue: $0) }
        }
        if request.hasEstimate { execution.estimate = PeerMessage.estimate(request.estimate) }
        if !request.keyInBuild.isEmpty {
            execution.keyInBuild = CacheKey(try PeerMessage.digest(request.keyInBuild))
        }
        return execution
    }

    private func event(_ outcome: StepRequest.Outcome) -> Peerbuild_Peer_V1_ExecuteEvent {
        .with {
            switch outcome {
            case .finished(let record, let merged, let moved, let seconds):
                $0.finished.record = PeerMessage.record(record)
                $0.finished.merged = merged
                PeerMessage.set(moved, in: &$0.finished)
                $0.finished.seconds = seconds
            case .failed(let failure): $0.failed = PeerMessage.failure(failure)
            case .inputLost(let index): $0.inputLost = UInt32(index)
            case .requeued(let node): $0.requeuedFor = node.rawValue
            case .draining: $0.requeuedFor = dialer.selfID.rawValue
            case .rejected(let capabilities): $0.rejected = capabilities.rawValue
            case .blocked(.missing(let writes, let emptied)):
                $0.missingWrites.required = PeerMessage.words(writes)
                $0.missingWrites.emptied = emptied
            case .blocked(.elsewhere(let node)): $0.mountsAt = node.rawValue
            }
        }
    }
}

extension PeerMessage {
    static func words(_ writes: [MountWrite]) -> [UInt64] { writes.flatMap { [$0.mount, $0.writer, $0.number] } }

    static func writes(_ words: [UInt64]) -> [MountWrite] {
        (0..<words.count / 3).map {
            MountWrite(mount: words[3 * $0], writer: words[3 * $0 + 1], number: words[3 * $0 + 2])
        }
    }

    static func start(_ start: StepStart) -> Peerbuild_Peer_V1_ExecuteEvent.Attempt {
        .with {
            $0.node = start.node.rawValue
            $0.nodeName = start.nodeName
            $0.cause = start.cause?.rawValue ?? ""
            $0.branches = start.branches
        }
    }

    static func start(_ message: Peerbuild_Peer_V1_ExecuteEvent.Attempt) -> StepStart {
        StepStart(
            node: PeerID(rawValue: message.node), nodeName: message.nodeName,
            cause: StepStart.Cause(rawValue: message.cause), branches: message.branches)
    }
}

/// Evicts the steps that a draining node runs for other coordinators, which then reschedule them.
package final class StepEvictions: Sendable {
    /// The node has evicted the step, which is not a failure of either.
    struct Evicted: Error {}

    private let nextEviction = Mutex(Promise<Evicted>())

    /// Evicts the steps that are currently here.
    package func evict() { nextEviction.withLock { exchange(&$0, with: Promise()) }.fulfil(Evicted()) }

    /// Waits for the next eviction; throws `CancellationError`.
    func next() async throws -> Evicted { try await nextEviction.withLock { $0 }.value }
}

/// Buffers a step's events for a coordinator that reads them slowly.
///
/// Queued log output is concatenated and queued progress is replaced, so nothing is lost. The step's log limit bounds
/// the queue.
final class StepEventQueue: Sendable {
    typealias Event = Peerbuild_Peer_V1_ExecuteEvent

    /// The maximum amount of log output per message.
    private static let logBytesMax = 256 << 10

    private let waiting = Mutex<[Event]>([])
    private let signals: AsyncStream<Void>
    private let signal: AsyncStream<Void>.Continuation

    init() { (signals, signal) = AsyncStream.makeStream(bufferingPolicy: .bufferingNewest(1)) }

    var observer: StepRequest.Observer {
        StepRequest.Observer(
            started: { [self] in add(.with { $0.started = true }) },
            log: { [self] stream, bytes in
                add(
                    .with {
                        $0.log.stream = Int32(stream)
                        $0.log.bytes = Data(bytes)
                    })
            },
            progress: { [self] status in add(.with { $0.progress = PeerMessage.progress(status) }) },
            attemptBegan: { [self] start in add(.with { $0.attemptBegan = PeerMessage.start(start) }) },
            measured: { [self] usage in add(.with { $0.usage = PeerMessage.usage(usage) }) },
            interrupted: { [self] cause in add(.with { $0.interrupted = cause.rawValue }) })
    }

    func add(_ event: Event) {
        waiting.withLock { waiting in
            guard let last = waiting.last else { return waiting.append(event) }
            switch (last.event, event.event) {
            case (.log(let before), .log(let log))
            where before.stream == log.stream && before.bytes.count + log.bytes.count <= Self.logBytesMax:
                waiting[waiting.count - 1].log.bytes.append(log.bytes)
            case (.progress(let before), .progress(let progress)) where before.id == progress.id:
                waiting[waiting.count - 1] = event
            case (.usage(let before), .usage) where before.hasSample: waiting[waiting.count - 1] = event
            default: waiting.append(event)
            }
        }
        signal.yield()
    }

    func finish() { signal.finish() }

    /// Sends the added events until `finish` is called.
    func send(to stream: any PeerStream) async throws {
        for await _ in signals { try await sendWaiting(to: stream) }
        try await sendWaiting(to: stream)
    }

    private func sendWaiting(to stream: any PeerStream) async throws {
        let events = waiting.withLock { exchange(&$0, with: []) }
        for event in events { try await stream.send(event) }
    }
}
