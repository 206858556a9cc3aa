package import Cluster
package import ClusterModel
internal import Interfaces
internal import Solver
internal import SwiftProtobuf
internal import Telemetry

extension PeerService {
    /// Exports a result, writes layers to a remote cache or pushes a saved image, from the node that holds the data.
    package static let export = Self("export", delaysDrain: true)
}

/// The last event of a call of the `export` service.
typealias ExportResult = Peerbuild_Peer_V1_ExportEvent.OneOf_Event

/// The server of the `export` service, whose calls stream progress and end with a result or a failure.
package struct ExportServer: NodeComponent {
    private let exports: PeerExportService
    private let imagePush: SavedImagePush

    package init(exports: PeerExportService, imagePush: SavedImagePush) {
        self.exports = exports
        self.imagePush = imagePush
    }

    package func register(in services: inout PeerServiceRegistry) {
        services.register(.export) { stream, _ in try await serve(stream) }
    }

    /// Serves one call, and stops if the caller ends the stream.
    package func serve(_ stream: any PeerStream) async throws {
        switch try await stream.receive(Peerbuild_Peer_V1_ExportCall.self).work {
        case .export(let request): try await exports.serve(request, on: stream)
        case .cachePush(let request): try await CachePush(exports).serve(request, on: stream)
        case .imagePush(let request): try await imagePush.serve(request, on: stream)
        case nil: throw PeerCallError.malformed("an export without work")
        }
    }
}

extension PeerDialer {
    /// Has a holder do work, passes on its progress, and returns its result.
    ///
    /// - Throws: `BuildError` if the work itself fails; any other error means that the peer is unreachable or unable.
    func export(
        _ work: Peerbuild_Peer_V1_ExportCall.OneOf_Work, at holder: PeerID, progress: (ProgressStatus) -> Void
    ) async throws -> ExportResult? {
        try await withStream(.export, to: holder) { stream in
            try await stream.send(Peerbuild_Peer_V1_ExportCall.with { $0.work = work })
            while true {
                switch try await stream.receive(Peerbuild_Peer_V1_ExportEvent.self).event {
                case .progress(let status): progress(PeerMessage.progress(status))
                case .failed(let failure) where failure.cause == FailureCause.work.code:
                    throw BuildError(failure.message)
                case .failed(let failure): throw PeerMessage.failure(failure)
                case let result: return result
                }
            }
        }
    }
}

extension PeerStream {
    /// Runs `work` in a span of a build, and sends its progress and then its result or failure.
    ///
    /// The work is cancelled if the peer ends the stream.
    func respond(
        for build: String, span: String,
        with work: @escaping @Sendable (@escaping OperationContext.Progress) async throws -> ExportResult
    ) async throws {
        // A slow coordinator loses the oldest progress. The result is the newest event, so it is never dropped.
        let (events, continuation) = AsyncStream.makeStream(
            of: Peerbuild_Peer_V1_ExportEvent.self, bufferingPolicy: .bufferingNewest(256))
        let progress: OperationContext.Progress = { status in
            continuation.yield(.with { $0.progress = PeerMessage.progress(status) })
        }
        try await withThrowingTaskGroup(of: Void.self) { group in
            group.addTask {
                do {
                    let result = try await BuildTraceContext.joining(build) {
                        try await Span.around(span) { try await work(progress) }
                    }
                    continuation.yield(.with { $0.event = result })
                } catch {
                    let failure = VertexFailure("\(error)", cause: FailureCause(of: error))
                    continuation.yield(.with { $0.failed = PeerMessage.failure(failure) })
                }
                continuation.finish()
            }
            group.addTask { for await event in events { try await self.send(event) } }
            group.addTask {
                while try await self.receive() != nil {}
                throw CancellationError()
            }
            // Waits for the work and the sender. The third task only ends by throwing.
            for _ in 0..<2 { try await group.next() }
            await finish()
            group.cancelAll()
        }
    }
}
