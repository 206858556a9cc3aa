import Logging
import Synchronization

/// The log messages of one node.
final class LogLines: LogHandler, Sendable {
    private let messages = Mutex<[(text: String, fields: [String: String])]>([])

    func lines(with text: String) -> [String] { messages.withLock { $0.map(\.text).filter { $0.contains(text) } } }

    /// The metadata that was passed with each message of that text.
    func fields(of text: String) -> [[String: String]] {
        messages.withLock { $0.filter { $0.text == text }.map(\.fields) }
    }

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

    func log(event: LogEvent) {
        messages.withLock { $0.append(("\(event.message)", event.metadata?.mapValues(\.description) ?? [:])) }
    }
}
