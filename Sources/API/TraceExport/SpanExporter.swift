internal import Foundation
internal import GRPCCore
internal import GRPCTransport
internal import HTTP
package import Logging
internal import Tasks
package import Telemetry

/// Sends queued spans to a collector in the background, so that no build waits for it.
package actor SpanExporter {
    /// The delays between retries of a request, long enough to outlast a collector's restart.
    private static let backoffs: [Duration] = [.seconds(1), .seconds(4), .seconds(10)]
    /// The time an exiting process waits for the collector.
    package static let flushTimeout = Duration.seconds(1)

    /// The spans to send.
    package nonisolated let queue: SpanQueue
    private let collector: TraceSettings.Collector
    private let delay: Duration
    private let logger: Logger
    /// Encoded requests.
    ///
    /// Their size is bounded by the queue's.
    private var requests: [[UInt8]] = []
    private var isFailing = false

    /// Fails if the settings name no collector.
    ///
    /// `resource` describes this process.
    package init?(_ settings: TraceSettings, resource: [String: String], logger: Logger) {
        guard let collector = settings.collector else { return nil }
        self.collector = collector
        self.logger = logger
        queue = settings.queue(resource: resource)
        delay = settings.delay
    }

    /// Sends spans as they arrive, until the task is cancelled.
    package func run() async {
        for await _ in queue.arrivals {
            guard (try? await Task.sleep(for: delay)) != nil else { return }
            await sendAll(backoffs: Self.backoffs)
        }
    }

    /// Makes one attempt to send all pending spans within `flushTimeout`.
    ///
    /// Call it after `run` has returned.
    package func flush() async {
        _ = try? await withTimeout(Self.flushTimeout) { await self.sendAll(backoffs: []) }
    }

    private func sendAll(backoffs: [Duration]) async {
        requests += queue.takeRequests()
        var backoffs = backoffs[...]
        while let request = requests.first {
            do {
                try await collector.send(request)
                requests.removeFirst()
                if isFailing { logger.notice("the collector at \(collector.name) accepts traces again") }
                isFailing = false
            } catch {
                guard !Task.isCancelled else { return }
                warn(error)
                if (error as? CollectorError)?.isFinal == true {
                    queue.recordDropped(requests.removeFirst())
                } else if let backoff = backoffs.popFirst() {
                    guard (try? await Task.sleep(for: backoff)) != nil else { return }
                } else {
                    for request in requests { queue.recordDropped(request) }
                    requests = []
                }
            }
        }
    }

    /// Warns once per outage of the collector.
    private func warn(_ error: any Error) {
        guard !isFailing else { return }
        isFailing = true
        logger.warning(
            """
            the collector at \(collector.name) does not accept traces over \(collector.isGRPC ? "grpc" : "http/protobuf"): \(error); \
            builds are not affected; check OTEL_EXPORTER_OTLP_ENDPOINT and OTEL_EXPORTER_OTLP_PROTOCOL
            """)
    }
}

/// A collector's refusal of spans.
struct CollectorError: Error, CustomStringConvertible {
    let description: String
    /// Whether the same request would fail again.
    var isFinal = false
}

extension TraceSettings.Collector {
    /// Sends one `ExportTraceServiceRequest` on a new connection, so that an idle node keeps none open.
    func send(_ request: [UInt8]) async throws {
        try await withTimeout(timeout, orThrow: CollectorError(description: "no response within \(timeout)")) {
            if isGRPC { try await call(request) } else { try await post(request) }
        }
    }

    private func post(_ bytes: [UInt8]) async throws {
        let client = HTTPClient()
        defer { client.shutdown() }
        var request = HTTPRequest("POST", url: url.url, body: HTTPBody(bytes))
        for (name, value) in headers { request.set(name, value) }
        request.set("Content-Type", "application/x-protobuf")
        if let authority { request.trust.authorities = Array(try Data(contentsOf: URL(filePath: authority))) }
        request.trust.certificate = certificate
        request.trust.key = key
        let status = try await client.send(request).status
        guard !(200..<300).contains(status) else { return }
        throw CollectorError(description: "HTTP status \(status)", isFinal: ![429, 502, 503, 504].contains(status))
    }

    private func call(_ bytes: [UInt8]) async throws {
        let isSecure = url.scheme == "https"
        let files = TLSContext.Files(authority: authority, certificate: certificate, key: key)
        let tls = isSecure ? try TLSContext.client(files) : nil
        let socket = try await Socket.connect(
            host: url.hostName, port: UInt16(url.effectivePort) ?? 0, within: timeout,
            on: try SocketPoller())
        var metadata = Metadata()
        for (name, value) in headers { metadata.addString(value, forKey: name.lowercased()) }
        let method = MethodDescriptor(fullyQualifiedService: SpanQueue.grpcService, method: SpanQueue.grpcMethod)
        do {
            try await withGRPCClient(transport: HTTP2ClientTransport(socket, tls: tls, authority: url.hostName)) {
                [metadata] in
                try await $0.send(bytes, to: method, metadata: metadata)
            }
        } catch let error as RPCError {
            let retryable: [RPCError.Code] = [
                .unavailable, .resourceExhausted, .aborted, .deadlineExceeded, .cancelled,
            ]
            throw CollectorError(
                description: "\(error.code): \(error.message)", isFinal: !retryable.contains(error.code))
        }
    }
}
