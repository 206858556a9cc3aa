package import Logging
internal import Tasks
package import Telemetry

/// Carries spans from a queue to a collector. No build waits for it.
package actor SpanExporter {
    /// Waits before the further attempts at a request: a collector that restarts loses nothing.
    private static let pauses: [Duration] = [.seconds(1), .seconds(4), .seconds(10)]
    /// A process that ends waits so long for the collector.
    package static let flushLimit = Duration.seconds(1)

    /// Takes the spans that are to be sent.
    package nonisolated let queue: SpanQueue
    private let collector: TraceSettings.Collector
    private let delay: Duration
    private let logger: Logger
    /// Taken from the queue, so no more than it holds.
    private var requests: [[UInt8]] = []
    private var isFailing = false

    /// Nil when the settings name no collector; `resource` describes this process.
    package init?(_ settings: TraceSettings, resource: [String: String], logger: Logger) {
        guard let collector = settings.collector else { return nil }
        self.collector = collector
        self.logger = logger
        queue = settings.queue(resource: resource)
        delay = settings.delay
    }

    /// Sends spans as they come, until the task is cancelled.
    package func run() async {
        for await _ in queue.arrivals {
            guard (try? await Task.sleep(for: delay)) != nil else { return }
            await sendAll(pauses: Self.pauses)
        }
    }

    /// Tries once to send all that waits, within `flushLimit`; `run` has to be over.
    package func flush() async {
        _ = try? await withTimeout(Self.flushLimit) { await self.sendAll(pauses: []) }
    }

    private func sendAll(pauses: [Duration]) async {
        requests += queue.takeRequests()
        var pauses = pauses[...]
        while let request = requests.first {
            do {
                try await collector.send(request)
                requests.removeFirst()
                if isFailing { logger.notice("the collector at \(collector.name) takes traces again") }
                isFailing = false
            } catch {
                guard !Task.isCancelled else { return }
                warn(error)
                if (error as? CollectorError)?.isFinal == true {
                    queue.recordDropped(requests.removeFirst())
                } else if let pause = pauses.popFirst() {
                    guard (try? await Task.sleep(for: pause)) != nil else { return }
                } else {
                    for request in requests { queue.recordDropped(request) }
                    requests = []
                }
            }
        }
    }

    /// Says it once, however long the collector is away.
    private func warn(_ error: any Error) {
        guard !isFailing else { return }
        isFailing = true
        logger.warning(
            """
            the collector at \(collector.name) takes no traces by \(collector.isGRPC ? "grpc" : "http/protobuf"): \(error); \
            builds are not affected; check OTEL_EXPORTER_OTLP_ENDPOINT and OTEL_EXPORTER_OTLP_PROTOCOL
            """)
    }
}
