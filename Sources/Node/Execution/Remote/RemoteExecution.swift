internal import CacheMap
internal import Cluster
package import ClusterModel
internal import Foundation
internal import OCI
internal import SwiftProtobuf
internal import Synchronization
internal import Tasks

/// Runs a vertex on a peer: the client of the `execute` service.
package struct RemoteExecution: Sendable {
    /// The time that a peer has to read the failover message; afterwards the step ends with its stream.
    private static let detachTimeout = Duration.seconds(5)

    let dialer: any PeerDialer
    let detachableStreams: DetachableStreams
    let jobs: TaskRegistry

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
    /// Returns false if the peer is not running the key. `joined` is called for each event of the run.
    func join(
        _ execution: StepRequest, at peer: PeerID, _ observer: StepRequest.Observer,
        joined: @escaping @Sendable () -> Void
    ) async throws -> Bool {
        let request = Peerbuild_Peer_V1_ExecuteRequest.with {
            $0.requester = PeerMessage.requester(execution.requester)
            $0.build = PeerMessage.identity(execution.build)
            $0.coordinator = execution.coordinator.rawValue
            $0.key = Data(execution.key.digest.bytes)
            $0.hasSession_p = execution.session != nil
        }
        return try await run(request, on: peer, execution.link, observer, joined: joined) != nil
    }

    /// Returns nil if the peer is busy or has no run to join.
    private func run(
        _ request: Peerbuild_Peer_V1_ExecuteRequest, on peer: PeerID, _ link: RequesterConnection?,
        _ observer: StepRequest.Observer, joined: @Sendable () -> Void = {}
    ) async throws -> StepRequest.Outcome? {
        let stream = try await dialer.open(.execute, to: peer)
        return try await withTaskCancellationHandler {
            defer { if link?.isLost == true { detach(stream) } else { detachableStreams.end(stream) } }
            try await stream.send(request)
            while true {
                let message = try await stream.receive(Peerbuild_Peer_V1_ExecuteEvent.self)
                if message.event != .busy(true) { joined() }
                switch message.event {
                case .busy(true): return nil
                case .busy(false): continue
                case .started: observer.started()
                case .log(let log): observer.log(Int(log.stream), [UInt8](log.bytes))
                case .progress(let progress): observer.progress(PeerMessage.progress(progress))
                case .finished(let finished):
                    return .finished(
                        try PeerMessage.record(finished.record), merged: finished.merged,
                        moved: PeerMessage.moved(finished), seconds: finished.seconds)
                case .failed(let failure): return .failed(PeerMessage.failure(failure))
                case .inputLost(let index): return .inputLost(Int(index))
                case .requeuedFor(let node): return .requeued(for: PeerID(rawValue: node))
                case .rejected(let bits): return .rejected(NodeCapabilities(rawValue: bits))
                case nil: throw PeerCallError.malformed("a response of an unknown type")
                }
            }
        } onCancel: {
            if link?.isLost != true { detachableStreams.end(stream) }
        }
    }

    /// Ends a stream so that its step keeps running for a while, as if the link had broken.
    private func detach(_ stream: any PeerStream) {
        jobs.start {
            _ = try? await withTimeout(Self.detachTimeout, clock: dialer.clock) {
                try await stream.send([1])
                await stream.finish()
                // A reset could overtake the message.
                while try await stream.receive() != nil {}
            }
            detachableStreams.end(stream)
        }
    }

    private func request(_ execution: StepRequest) throws -> Peerbuild_Peer_V1_ExecuteRequest {
        try .with {
            $0.requester = PeerMessage.requester(execution.requester)
            $0.build = PeerMessage.identity(execution.build)
            $0.coordinator = execution.coordinator.rawValue
            $0.operation = try execution.operation.serializedBytes()
            $0.name = execution.name
            $0.key = Data(execution.key.digest.bytes)
            $0.aliases = execution.aliases.map { Data($0.digest.bytes) }
            $0.inputs = execution.inputs.map(PeerMessage.input)
            if let resources = execution.resources { $0.resources = try resources.serializedBytes() }
            $0.ignoresCache = execution.ignoresCache
            ($0.refreshes, $0.generation) = (execution.refreshes, execution.generation)
            ($0.lineage, $0.reads) = (Data(execution.lineage.encoded), Data(execution.reads.encoded))
            if let key = execution.keyInBuild { $0.keyInBuild = Data(key.digest.bytes) }
            if let estimate = execution.estimate { $0.estimate = PeerMessage.estimate(estimate) }
            $0.debuggable = execution.failedMounts != nil
            $0.resetMounts = execution.resetMounts.sorted()
            $0.movable = execution.excludedNodes != nil
            $0.excludedNodes = execution.excludedNodes?.map(\.rawValue) ?? []
            $0.constraints = PeerMessage.constraints(execution.constraints)
            $0.hasSession_p = execution.session != nil
            $0.prefetch = execution.prefetch.prefix(ExecutionService.prefetchMax).map(PeerMessage.prefetch)
        }
    }
}

/// Ends the streams on which other nodes run steps for this one, except while this node is shutting down.
///
/// During a shutdown the streams break with their links instead. The steps then keep running for a while, as when a
/// coordinator dies, so that their builds can fail over.
package final class DetachableStreams: Sendable {
    /// The streams that are kept open; nil until the shutdown starts.
    private let detached = Mutex<[any PeerStream]?>(nil)

    /// Marks the start of the shutdown.
    package func begin() { detached.withLock { $0 = $0 ?? [] } }

    /// Releases a stream whose step this node no longer waits for.
    func end(_ stream: any PeerStream) {
        let isDetached = detached.withLock { detached in
            // Keep a reference, because releasing the last one ends the stream.
            detached?.append(stream)
            return detached != nil
        }
        if !isDetached { stream.reset() }
    }
}

/// Tracks whether the requester disconnected without cancelling the step.
///
/// A build that fails over to another coordinator counts as disconnected too.
package final class RequesterConnection: Sendable {
    private let lost = Atomic(false)

    package var isLost: Bool { lost.load(ordering: .acquiring) }

    package init() {}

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
