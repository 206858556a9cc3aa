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
            case .text: TextLogHandler(stream: .standardError(label: label))
            case .json: JSONLogHandler()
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

    /// The ID of the current task's build, and its trace ID if the trace is sampled.
    fileprivate static var build: Logger.Metadata {
        guard let trace = BuildTraceContext.current, !trace.build.isEmpty else { return [:] }
        var metadata: Logger.Metadata = ["build": .string(trace.build)]
        if trace.spans != nil, let span = trace.span, span.isSampled { metadata["trace_id"] = .string(span.traceID) }
        return metadata
    }
}

/// Writes each event as one line of text, whatever its values contain.
private struct TextLogHandler: LogHandler {
    var stream: StreamLogHandler
    var metadata: Logger.Metadata = [:]
    var logLevel: Logger.Level = .info

    subscript(metadataKey key: String) -> Logger.Metadata.Value? {
        get { metadata[key] }
        set { metadata[key] = newValue }
    }

    func log(event: LogEvent) {
        var escaped: LogEvent = event
        escaped.message = "\(Terminal.escaped("\(event.message)"))"
        escaped.metadata = metadata.merging(LogSetup.build) { $1 }.merging(event.metadata ?? [:]) { $1 }
            .mapValues { .string(Terminal.escaped("\($0)")) }
        stream.log(event: escaped)
    }
}

/// Writes each event as one line of JSON: `time`, `level`, `msg` and the metadata.
private struct JSONLogHandler: LogHandler {
    var metadata: Logger.Metadata = [:]
    var logLevel = Logger.Level.info

    subscript(metadataKey key: String) -> Logger.Metadata.Value? {
        get { metadata[key] }
        set { metadata[key] = newValue }
    }

    func log(event: LogEvent) {
        var fields = metadata.merging(LogSetup.build) { $1 }.merging(event.metadata ?? [:]) { $1 }.mapValues { "\($0)" }
        fields["time"] = Date().formatted(.iso8601)
        fields["level"] = event.level.rawValue
        fields["msg"] = "\(event.message)"
        if let line = try? fields.jsonLine() { Terminal.printError(line) }
    }
}
