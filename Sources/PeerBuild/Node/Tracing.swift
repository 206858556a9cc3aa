internal import Client
internal import Daemon
internal import Foundation
internal import Logging
internal import Telemetry
internal import TraceExport

/// Exports this process's spans to the collector that the environment configures.
struct Tracing: Sendable {
    private let exporter: SpanExporter
    private let sending: Task<Void, Never>

    var spans: SpanQueue { exporter.queue }

    /// Starts exporting a node's spans.
    ///
    /// Returns nil without a collector.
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

    /// Exports the remaining spans, within the exporter's flush timeout.
    func stop() async {
        sending.cancel()
        await sending.value
        await exporter.flush()
    }

    /// Starts a client's span.
    ///
    /// The caller must flush the exporter after the build. Without an exporter, the span is sent through the node.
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
