internal import CacheMap
internal import Cluster
package import ClusterModel
internal import Foundation
internal import GitSource
internal import OCI
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks
internal import Worker

/// Runs a vertex on a peer: the client of the `execute` service.
package final class RemoteExecution: NodeComponent {
    /// The time that a peer has to read the failover message; afterwards the step ends with its stream.
    private static let detachTimeout = Duration.seconds(5)

    private let dialer: any PeerDialer
    private let jobs: TaskRegistry
    /// The streams that are kept open; nil until the shutdown starts.
    private let kept = Mutex<[any PeerStream]?>(nil)

    init(dialer: any PeerDialer, jobs: TaskRegistry) {
        self.dialer = dialer
        self.jobs = jobs
    }

    /// Marks the start of this node's shutdown, after which streams are no longer ended.
    ///
    /// They break with their links instead. The steps then keep running for a while, as when a coordinator dies, so
    /// that their builds can fail over.
    package func stop(leaving: Bool) async { kept.withLock { $0 = $0 ?? [] } }

    /// Runs the vertex on `peer`.
    ///
    /// Throws if the peer or the link is lost, in which case the vertex may run elsewhere.
    package func execute(
        _ execution: StepRequest, on peer: PeerID, _ observer: StepRequest.Observer
    ) async throws -> StepRequest.Outcome {
        guard let outcome = try await run(try request(execution), on: peer, execution.link, observer) else {
            throw PeerCallError.malformed("a response of an unknown type")
        }
        return outcome
    }

    /// Streams the events of the peer's run of the same key until it ends, and makes this step's client available to
    /// it.
    ///
    /// Returns false if the peer is not running the key. `joined` is called for each event of the run, and
    /// with true once if the step's own build has started it.
    func join(
        _ execution: StepRun, at peer: PeerID, over link: RequesterConnection, _ observer: StepRequest.Observer,
        joined: @escaping @Sendable (_ isOwn: Bool) -> Void
    ) async throws -> Bool {
        let request = joinRequest(execution.request, key: execution.key)
        return try await run(request, on: peer, link, observer, joined: joined) != nil
    }

    /// Returns nil if the peer has no run to join.
    private func run(
        _ request: Peerbuild_Peer_V1_ExecuteRequest, on peer: PeerID, _ link: RequesterConnection?,
        _ observer: StepRequest.Observer, joined: @Sendable (Bool) -> Void = { _ in }
    ) async throws -> StepRequest.Outcome? {
        var request = request
        for (silent, age) in await dialer.silentPeers() {
            request.silentPeers[silent.rawValue] = UInt32(clamping: Int64(age / .milliseconds(1)))
        }
        let stream = try await dialer.open(.execute, to: peer)
        return try await withTaskCancellationHandler {
            defer {
                if let link, link.isLost || Task.isCancelled && link.isInterrupted {
                    leave(stream, isLost: link.isLost)
                } else {
                    end(stream)
                }
            }
            try await stream.send(request)
            while true {
                let message = try await stream.receive(Peerbuild_Peer_V1_ExecuteEvent.self)
                if message.event != .notRunning(true) { joined(message.event == .joined(true)) }
                switch message.event {
                case .notRunning: return nil
                case .joined: continue
                case .started: observer.started()
                case .log(let log): observer.log(Int(log.stream), [UInt8](log.bytes))
                case .progress(let progress): observer.progress(PeerMessage.progress(progress))
                case .attemptBegan(let attempt): observer.attemptBegan(PeerMessage.start(attempt))
                case .interrupted(let cause): observer.interrupted(StepStart.Cause(rawValue: cause) ?? .nodeFault)
                case .usage(let usage): observer.measured(PeerMessage.usage(usage))
                case .finished(let finished):
                    return .finished(
                        try PeerMessage.record(finished.record), merged: finished.merged,
                        moved: PeerMessage.moved(finished), seconds: finished.seconds)
                case .failed(let failure): return .failed(PeerMessage.failure(failure))
                case .inputLost(let index): return .inputLost(Int(index))
                // A draining node names itself.
                case .requeuedFor(peer.rawValue): return .draining
                case .requeuedFor(let node): return .requeued(for: PeerID(rawValue: node))
                case .rejected(let bits): return .rejected(NodeCapabilities(rawValue: bits))
                case .missingWrites(let writes):
                    return .blocked(.missing(PeerMessage.writes(writes.required), emptied: writes.emptied))
                case .mountsAt(let node): return .blocked(.elsewhere(PeerID(rawValue: node)))
                case nil: throw PeerCallError.malformed("a response of an unknown type")
                }
            }
        } onCancel: {
            if link?.isInterrupted != true { end(stream) }
        }
    }

    /// Ends a stream for the cluster's reasons; with `isLost`, its step keeps running as if the link had broken.
    private func leave(_ stream: any PeerStream, isLost: Bool) {
        jobs.start { [self] in
            _ = try? await withTimeout(Self.detachTimeout, clock: dialer.clock) {
                try await stream.send(isLost ? [1] : RequesterConnection.interruption)
                await stream.finish()
                // A reset could overtake the message.
                while try await stream.receive() != nil {}
            }
            end(stream)
        }
    }

    /// Releases a stream whose step this node no longer waits for.
    private func end(_ stream: any PeerStream) {
        let isKept = kept.withLock { kept in
            // Keep a reference, because releasing the last one ends the stream.
            kept?.append(stream)
            return kept != nil
        }
        if !isKept { stream.reset() }
    }

    /// Returns a request without an operation, which joins the run of the key.
    private func joinRequest(_ execution: StepRequest, key: CacheKey) -> Peerbuild_Peer_V1_ExecuteRequest {
        .with {
            $0.requester = PeerMessage.requester(execution.requester)
            $0.build = PeerMessage.identity(execution.build)
            $0.coordinator = execution.coordinator.rawValue
            $0.key = Data(key.digest.bytes)
            $0.hasSession_p = execution.session != nil
        }
    }

    private func request(_ execution: StepRequest) throws -> Peerbuild_Peer_V1_ExecuteRequest {
        var request = joinRequest(execution, key: execution.key)
        request.operation = try execution.operation.serializedBytes()
        request.name = execution.name
        if let revision = execution.revision {
            request.gitRef = revision.ref
            request.gitObject = revision.object
        }
        request.gitCredentials = execution.revision?.credentials ?? ""
        request.aliases = execution.aliases.map { Data($0.digest.bytes) }
        request.inputs = execution.inputs.map(PeerMessage.input)
        if let resources = execution.resources { request.resources = try resources.serializedBytes() }
        request.ignoresCache = execution.ignoresCache
        request.refreshes = execution.refreshes
        request.generation = execution.generation
        request.invalidationsChecksum = execution.invalidationsChecksum
        request.lineage = Data(execution.lineage.encoded)
        request.reads = Data(execution.reads.encoded)
        if let key = execution.keyInBuild { request.keyInBuild = Data(key.digest.bytes) }
        if let estimate = execution.estimate { request.estimate = PeerMessage.estimate(estimate) }
        request.debuggable = execution.failedMounts != nil
        request.resetMounts = execution.resetMounts.sorted()
        request.mounts.required = PeerMessage.words(execution.mountRequirements.required)
        request.mounts.preferred = PeerMessage.words(execution.mountRequirements.preferred)
        request.mounts.emptied = execution.mountRequirements.emptied
        request.mounts.mayMove = execution.mountRequirements.mayMove
        request.mounts.isRepeat = execution.mountRequirements.isRepeat
        request.starts = UInt32(clamping: execution.starts.count)
        if let export = execution.export, export.runsAtHolder {
            request.exported = true
            request.exportAttributes = export.attributes
        }
        request.sourceMark = PeerMessage.accessMark(execution.sourceMark)
        request.provenSources = execution.provenSources.sorted().flatMap { [$0.high, $0.low] }
        request.movable = execution.excludedNodes != nil
        request.excludedNodes = execution.excludedNodes?.map(\.rawValue) ?? []
        request.constraints = PeerMessage.constraints(execution.constraints)
        request.prefetch = execution.prefetch.prefix(ExecutionService.prefetchMax).map(PeerMessage.prefetch)
        return request
    }
}

/// Tracks whether the requester disconnected without cancelling the step.
///
/// A build that fails over to another coordinator counts as disconnected too.
package final class RequesterConnection: Sendable {
    private let lost = Atomic(false)
    private let cancelled: Atomic<Bool> = Atomic(false)
    private let outer: RequesterConnection?
    /// The message by which a requester stops a step for the cluster's reasons; any other one reports `markLost`.
    static let interruption: [UInt8] = [2]

    package var isLost: Bool { lost.load(ordering: .acquiring) || outer?.isLost == true }

    /// Whether the cluster is the cause if the requester leaves; it is, unless `markCancelled` says otherwise.
    var isInterrupted: Bool { isLost || !isCancelled }

    private var isCancelled: Bool { cancelled.load(ordering: .acquiring) || outer?.isCancelled == true }

    /// Records that the requester leaves because its build was cancelled, or has failed through its own work.
    package func markCancelled() { cancelled.store(true, ordering: .releasing) }

    /// Creates a connection that is also lost or cancelled when `outer` is.
    package init(within outer: RequesterConnection? = nil) { self.outer = outer }

    /// Records that the requester is leaving, and that its build may fail over to another node.
    package func markLost() { lost.store(true, ordering: .releasing) }

    /// Runs an operation on the peer's stream, and records if it fails because the link was lost.
    func detectingLoss<Value>(_ body: () async throws -> Value) async throws -> Value {
        do {
            return try await body()
        } catch {
            if (error as? any PeerStreamFailure)?.isLinkLost == true { markLost() }
            throw error
        }
    }
}
