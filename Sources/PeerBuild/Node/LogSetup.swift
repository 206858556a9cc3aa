internal import Daemon
internal import Foundation
internal import Logging
internal import Telemetry

/// The log of a node: standard error, as text or one JSON object a line.
enum LogSetup {
    static func logger(level: NodeConfiguration.Log.Level, format: NodeConfiguration.Log.Format) -> Logger {
        var logger = Logger(label: "peerbuild") { label in
            switch format {
            case .text:
                StreamLogHandler.standardError(label: label, metadataProvider: Logger.MetadataProvider { build })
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

    /// Names the build that the task works for, and its trace if that is recorded.
    fileprivate static var build: Logger.Metadata {
        guard let scope = BuildScope.current, !scope.build.isEmpty else { return [:] }
        var metadata: Logger.Metadata = ["build": .string(scope.build)]
        if scope.spans != nil, let span = scope.span, span.isSampled { metadata["trace_id"] = .string(span.traceID) }
        return metadata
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
        if let line = try? fields.json() { Terminal.printError(line) }
    }
}
