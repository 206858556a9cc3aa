import Interfaces
import Synchronization

/// The progress output of a build so far.
final class Screen: Sendable {
    private let text = Mutex(("", [String](), [String]()))

    var log: String { text.withLock { $0.0 } }
    var statuses: [String] { text.withLock { $0.1 } }
    var warnings: [String] { text.withLock { $0.2 } }

    func read(_ events: AsyncStream<BuildEvent>) async {
        for await event in events {
            text.withLock { text in
                if case .log(let log) = event { text.0 += String(decoding: log.bytes, as: UTF8.self) }
                if case .warning(let warning) = event { text.2.append(warning.short) }
                if case .status(let status) = event {
                    text.1.append(status.id + (status.completed == nil ? "" : " done"))
                }
            }
        }
    }
}
