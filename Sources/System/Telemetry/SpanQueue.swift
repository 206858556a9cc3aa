internal import Synchronization

/// Spans that wait for a collector.
///
/// Nobody waits for the queue: spans that do not fit are dropped and counted.
package final class SpanQueue: Sendable {
    /// The service and the method of OTLP over gRPC, which collectors and BuildKit's API both have.
    package static let grpcService = "opentelemetry.proto.collector.trace.v1.TraceService"
    package static let grpcMethod = "Export"
    /// Some 15,000 spans; also the largest message that collectors take by default.
    package static let bytesMax = 4 << 20
    /// A request with the node's own spans ends beyond this size.
    private static let requestBytes = 1 << 20
    /// Each message of a client is one request to the collector.
    private static let forwardedMax = 256

    private struct State {
        var own: [[UInt8]] = []
        var forwarded: [[UInt8]] = []
        var bytes = 0
        var dropped: UInt64 = 0
    }

    package let sampler: Sampler
    /// Has an element when something was added; for one reader.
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

    /// Bytes of spans that no collector got.
    package var droppedBytes: UInt64 { state.withLock { $0.dropped } }

    /// Counts a request that was taken and could not be delivered.
    package func recordDropped(_ request: [UInt8]) { state.withLock { $0.dropped += UInt64(request.count) } }

    func add(span: [UInt8]) { add(span, isForwarded: false) }

    /// Takes a client's `ExportTraceServiceRequest`.
    ///
    /// It stays a request of its own, so a bad one spoils no other spans.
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

    /// Takes all that waits, as `ExportTraceServiceRequest`s.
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
