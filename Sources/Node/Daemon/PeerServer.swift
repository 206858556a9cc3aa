internal import Cluster
internal import ClusterModel
internal import Interfaces
internal import Logging
internal import Synchronization
internal import Tasks
internal import Telemetry
internal import Wire

/// Serves the streams that peers open.
struct PeerServer: Sendable {
    private var services = PeerServiceRegistry()
    private let drain: DrainTracker
    private let cluster: ClusterShell
    private let spans: SpanQueue?
    private let logger: Logger
    private let failures = FailureLog()

    init(
        _ components: [any NodeComponent], drain: DrainTracker, cluster: ClusterShell, spans: SpanQueue?, logger: Logger
    ) {
        self.drain = drain
        self.cluster = cluster
        self.spans = spans
        self.logger = logger
        for component in components { component.register(in: &services) }
    }

    /// Accepts streams from now on; until then, the links reset them.
    func listen(on links: PeerLinks) async {
        await StreamServer.start(on: links, queuePolicy: queuePolicy(of:), handler: serve)
    }

    func queuePolicy(of service: String) -> QueuePolicy { services[service]?.service.queuePolicy ?? .silent }

    /// Serves one call, in the caller's trace.
    func serve(_ name: String, from peer: PeerID, _ stream: any PeerStream) async {
        guard let (service, handler) = services[name] else {
            failures.log.withLock {
                $0.log(
                    .unknownService(peer), to: logger, .warning, "a peer called an unknown service",
                    ["service": "\(name)", "from": "\(peer)"])
            }
            return stream.reset()
        }
        do {
            let trace = BuildTraceContext(build: "", traceparent: stream.traceparent, spans: spans)
            try await BuildTraceContext.$current.withValue(trace) {
                try await drain.counting(service) { try await handler(stream, peer) }
            }
        } catch {
            failures.log.withLock {
                $0.log(
                    .failure(service, peer), to: logger, .debug, "a call from a peer failed",
                    ["service": "\(name)", "from": "\(cluster.name(of: peer))", "error": "\(error)"])
            }
            stream.reset()
        }
    }
}

/// Limits the log lines about failed calls to one per cause and minute.
private final class FailureLog: Sendable {
    enum Cause: Hashable, Sendable {
        /// It omits the service's name, so that a peer cannot flood the log with new names.
        case unknownService(PeerID)
        case failure(PeerService, PeerID)
    }

    let log = Mutex(RateLimitedLog<Cause>())
}
