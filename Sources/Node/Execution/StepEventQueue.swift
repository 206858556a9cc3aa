internal import ClusterModel
internal import Foundation
internal import Cluster
internal import SwiftProtobuf
internal import Synchronization

/// What a step tells its home node, while that reads more slowly.
///
/// Output that waits is joined and progress that waits is replaced, so that nothing is left out, least of all the end, and
/// what waits is bounded by the output that a step may have.
final class StepEventQueue: Sendable {
    typealias Event = Peerbuild_Peer_V1_ExecuteEvent

    /// Output in one message.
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
            progress: { [self] id, name, current, total, done in
                add(
                    .with {
                        $0.progress.id = id
                        $0.progress.name = name
                        $0.progress.current = current
                        $0.progress.total = total
                        $0.progress.done = done
                    })
            })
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
            default: waiting.append(event)
            }
        }
        signal.yield()
    }

    func finish() { signal.finish() }

    /// Sends what is added until `finish`.
    func send(to stream: any PeerStream) async throws {
        for await _ in signals { try await sendWaiting(to: stream) }
        try await sendWaiting(to: stream)
    }

    private func sendWaiting(to stream: any PeerStream) async throws {
        let events = waiting.withLock { waiting in
            defer { waiting = [] }
            return waiting
        }
        for event in events { try await stream.send(event) }
    }
}
