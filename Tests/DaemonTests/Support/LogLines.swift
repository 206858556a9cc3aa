import Logging
import Synchronization

/// The log messages of one node, without metadata.
final class LogLines: LogHandler, Sendable {
    private let messages = Mutex<[String]>([])

    func lines(with text: String) -> [String] { messages.withLock { $0.filter { $0.contains(text) } } }

    // All loggers of the node share one level and have no metadata; no test depends on either.
    var logLevel: Logger.Level {
        get { .info }
        set {}
    }
    var metadata: Logger.Metadata {
        get { [:] }
        set {}
    }

    subscript(metadataKey _: String) -> Logger.Metadata.Value? {
        get { nil }
        set {}
    }

    func log(event: LogEvent) { messages.withLock { $0.append("\(event.message)") } }
}
