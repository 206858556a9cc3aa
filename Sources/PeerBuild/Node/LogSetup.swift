internal import Client
internal import Daemon
internal import Foundation
internal import Logging
internal import Telemetry

/// Creates loggers that write to standard error, as text or as one JSON object per line.
enum LogSetup {
    static func logger(level: NodeConfiguration.Log.Level, format: NodeConfiguration.Log.Format) -> Logger {
        var logger = Logger(label: "peerbuild") { label in
            switch format {
            case .text:
                LineLogHandler { [stream = StreamLogHandler.standardError(label: label)] in writeText($0, to: stream) }
            case .json: LineLogHandler(write: writeJSON)
            }
        }
        logger.logLevel =
            switch level {
            case .trace: .trace
            case .debug: .debug
            case .info: .info
            case .warn: .warning
            case .error: .error
            }
        return logger
    }

    /// Writes an event as one line of text, whatever its values contain.
    private static func writeText(_ event: LogEvent, to stream: StreamLogHandler) {
        var escaped: LogEvent = event
        escaped.message = "\(Terminal.escaped("\(event.message)"))"
        escaped.metadata = event.metadata?.mapValues { .string(Terminal.escaped("\($0)")) }
        stream.log(event: escaped)
    }

    /// Writes an event as one line of JSON: `time`, `level`, `msg` and the metadata.
    @Sendable private static func writeJSON(_ event: LogEvent) {
        var fields: [String: String] = (event.metadata ?? [:]).mapValues { "\($0)" }
        fields["time"] = Date().formatted(.iso8601)
        fields["level"] = event.level.rawValue
        fields["msg"] = "\(event.message)"
        if let line = try? fields.jsonLine() { Terminal.printError(line) }
    }
}

/// Adds the metadata of the logger and of the current build to each event, and writes it.
private struct LineLogHandler: LogHandler {
    let write: @Sendable (LogEvent) -> Void
    var metadata: Logger.Metadata = [:]
    var logLevel: Logger.Level = .info

    subscript(metadataKey key: String) -> Logger.Metadata.Value? {
        get { metadata[key] }
        set { metadata[key] = newValue }
    }

    func log(event: LogEvent) {
        var complete: LogEvent = event
        complete.metadata = metadata.merging(Self.build) { $1 }.merging(event.metadata ?? [:]) { $1 }
        write(complete)
    }

    /// The ID of the current task's build, and its trace ID if the trace is sampled.
    private static var build: Logger.Metadata {
        guard let trace = BuildTraceContext.current, !trace.build.isEmpty else { return [:] }
        var metadata: Logger.Metadata = ["build": .string(trace.build)]
        if trace.spans != nil, let span = trace.span, span.isSampled { metadata["trace_id"] = .string(span.traceID) }
        return metadata
    }
}
