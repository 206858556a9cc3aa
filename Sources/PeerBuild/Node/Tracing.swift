internal import Daemon
internal import Client
internal import Foundation
internal import Logging
internal import Telemetry
internal import TraceExport

/// Sends this process's spans to the collector that the environment names.
struct Tracing: Sendable {
    private let exporter: SpanExporter
    private let sending: Task<Void, Never>

    var spans: SpanQueue { exporter.queue }

    /// Begins to send a node's spans; nil without a collector.
    static func ofNode(_ name: String, logger: Logger) -> Tracing? {
        let settings = TraceSettings(environment: ProcessInfo.processInfo.environment)
        for warning in settings.warnings { logger.warning("\(warning)") }
        let resource = [
            "service.name": "peerbuild", "service.version": PeerBuildCommand.version, "service.instance.id": name,
            "peerbuild.node": name,
        ]
        guard let exporter = SpanExporter(settings, resource: resource, logger: logger) else { return nil }
        logger.notice("exporting traces to \(settings.collector?.name ?? "")")
        return Tracing(exporter: exporter, sending: Task { await exporter.run() })
    }

    /// Sends the last spans, for `SpanExporter.flushLimit` at most.
    func stop() async {
        sending.cancel()
        await sending.value
        await exporter.flush()
    }

    /// Begins a client's span.
    ///
    /// The exporter has to be flushed after the build; without one the span goes by way of the node.
    static func ofClient(_ environment: [String: String]) -> (trace: ClientTrace, exporter: SpanExporter?) {
        let settings = TraceSettings(environment: environment)
        for warning in settings.warnings { Terminal.printError("peerbuild: \(warning)") }
        let resource = ["service.name": "peerbuild-client", "service.version": PeerBuildCommand.version]
        let exporter = SpanExporter(settings, resource: resource, logger: LogSetup.logger(level: .warn, format: .text))
        let trace = ClientTrace(
            traceparent: environment["TRACEPARENT"] ?? "", queue: exporter?.queue ?? settings.queue(resource: resource),
            isForwarded: exporter == nil)
        return (trace, exporter)
    }
}
