internal import GRPCCore
internal import GRPCTransport
internal import Tasks
package import Telemetry

/// The client's span of a build: the root of its trace, or a part of the trace that `TRACEPARENT` names.
package struct ClientTrace: Sendable {
    /// A node has so long to take the span.
    private static let forwardTimeout = Duration.seconds(1)

    private let span: Span
    private let queue: SpanQueue
    private let isForwarded: Bool

    /// Begins the span.
    ///
    /// If it `isForwarded` it goes to the node, as those of buildx do; otherwise it stays in the queue.
    package init(traceparent: String, queue: SpanQueue, isForwarded: Bool) {
        span = Span("peerbuild build", kind: .client, below: SpanContext(traceparent: traceparent), in: queue)
        self.queue = queue
        self.isForwarded = isForwarded
    }

    /// The headers of a call that belongs to the trace.
    var metadata: Metadata { ["traceparent": .string(span.context.traceparent)] }

    /// Ends the span with the build at this connection.
    func end(_ error: (any Error)?, at connection: NodeConnection) async {
        // The build may go on at another node.
        if (error as? SolveError)?.isConnectionLost == true || error is CancellationError { return }
        span.end(error: error.map { ($0 as? SolveError)?.message ?? "\($0)" })
        guard isForwarded else { return }
        let method = MethodDescriptor(fullyQualifiedService: SpanQueue.grpcService, method: SpanQueue.grpcMethod)
        for request in queue.takeRequests() {
            // A node without a collector refuses it.
            try? await withTimeout(Self.forwardTimeout) { try await connection.client.send(request, to: method) }
        }
    }
}
