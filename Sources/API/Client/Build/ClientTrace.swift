internal import GRPCCore
internal import GRPCTransport
internal import Tasks
package import Telemetry

/// The client's span of a build: the root of a new trace, or a child of `TRACEPARENT`.
package struct ClientTrace: Sendable {
    /// The timeout for sending the span to the node.
    private static let forwardTimeout = Duration.seconds(1)

    private let span: Span
    private let queue: SpanQueue
    private let isForwarded: Bool

    /// Starts the span.
    ///
    /// With `isForwarded`, it is sent to the node, as buildx does. Otherwise it stays in the queue.
    package init(traceparent: String, queue: SpanQueue, isForwarded: Bool) {
        span = Span("peerbuild build", kind: .client, below: SpanContext(traceparent: traceparent), in: queue)
        self.queue = queue
        self.isForwarded = isForwarded
    }

    /// The headers of a call that belongs to the trace.
    var metadata: Metadata { ["traceparent": .string(span.context.traceparent)] }

    /// Ends the span with the build's result, and forwards it over the connection if needed.
    func end(_ error: (any Error)?, at connection: NodeConnection) async {
        // The build may still fail over to another node.
        if (error as? SolveError)?.isConnectionLost == true || error is CancellationError { return }
        span.end(error: error.map { ($0 as? SolveError)?.message ?? "\($0)" })
        guard isForwarded else { return }
        let method = MethodDescriptor(fullyQualifiedService: SpanQueue.grpcService, method: SpanQueue.grpcMethod)
        for request in queue.takeRequests() {
            // A node without a collector rejects it.
            try? await withTimeout(Self.forwardTimeout) { try await connection.client.send(request, to: method) }
        }
    }
}
