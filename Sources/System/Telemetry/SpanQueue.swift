internal import Synchronization

/// A bounded queue of spans to export; it never blocks, and counts the spans that it drops.
package final class SpanQueue: Sendable {
    /// The OTLP gRPC service and method, which collectors and BuildKit's API both implement.
    package static let grpcService = "opentelemetry.proto.collector.trace.v1.TraceService"
    package static let grpcMethod = "Export"
    /// About 15,000 spans; also the default message size limit of collectors.
    package static let bytesMax = 4 << 20
    /// The size at which a request with the node's own spans is split.
    private static let requestBytes = 1 << 20
    /// The maximum number of queued client messages, each of which is one request to the collector.
    private static let forwardedMax = 256

    private struct State {
        var own: [[UInt8]] = []
        var forwarded: [[UInt8]] = []
        var bytes = 0
        var dropped: UInt64 = 0
    }

    package let sampler: Sampler
    /// Yields when spans have been added; supports one reader.
    package let arrivals: AsyncStream<Void>
    private let arrived: AsyncStream<Void>.Continuation
    private let resource: [String: String]
    private let state = Mutex(State())

    /// `resource` describes the process, with `service.name` at least.
    package init(resource: [String: String], sampler: Sampler = Sampler()) {
        self.resource = resource
        self.sampler = sampler
        (arrivals, arrived) = AsyncStream.makeStream(bufferingPolicy: .bufferingNewest(1))
    }

    /// The size of the spans that were not delivered.
    package var droppedBytes: UInt64 { state.withLock { $0.dropped } }

    /// Records that a dequeued request could not be delivered.
    package func recordDropped(_ request: [UInt8]) { state.withLock { $0.dropped += UInt64(request.count) } }

    func add(span: [UInt8]) { add(span, isForwarded: false) }

    /// Queues a client's `ExportTraceServiceRequest` as a separate request, so that a malformed one affects no other
    /// spans.
    package func forward(_ request: [UInt8]) { add(request, isForwarded: true) }

    private func add(_ bytes: [UInt8], isForwarded: Bool) {
        state.withLock { state in
            guard state.bytes + bytes.count <= Self.bytesMax, !isForwarded || state.forwarded.count < Self.forwardedMax
            else { return state.dropped += UInt64(bytes.count) }
            state.bytes += bytes.count
            if isForwarded { state.forwarded.append(bytes) } else { state.own.append(bytes) }
        }
        arrived.yield()
    }

    /// Removes all queued spans and returns them as `ExportTraceServiceRequest`s.
    package func takeRequests() -> [[UInt8]] {
        let (own, forwarded) = state.withLock { state in
            defer { state = State(dropped: state.dropped) }
            return (state.own, state.forwarded)
        }
        var requests: [[UInt8]] = []
        var rest = own[...]
        while !rest.isEmpty {
            var scopeSpans = ProtobufWriter()
            scopeSpans.add(1) { $0.add(1, "peerbuild") }
            while scopeSpans.bytes.count < Self.requestBytes, let span = rest.popFirst() { scopeSpans.add(2, span) }
            var request = ProtobufWriter()
            request.add(1) { resourceSpans in
                resourceSpans.add(1) { $0.add(1, attributes: resource) }
                resourceSpans.add(2, scopeSpans.bytes)
            }
            requests.append(request.bytes)
        }
        return requests + forwarded
    }
}
