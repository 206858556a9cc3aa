internal import Logging
internal import Synchronization

/// Logs failed TLS handshakes and dropped connections of clients, each reason at most once a minute.
final class HandshakeLog: Sendable {
    private static let period = Duration.seconds(60)

    private let logger: Logger
    /// By reason, of which OpenSSL and the kernel have a fixed set.
    private let reasons = Mutex<[String: (logged: ContinuousClock.Instant, suppressed: Int)]>([:])

    init(logger: Logger) { self.logger = logger }

    func log(_ event: String, client: String, reason: String) {
        let suppressed = reasons.withLock { reasons -> Int? in
            if let last = reasons[reason], .now < last.logged + Self.period {
                reasons[reason]?.suppressed += 1
                return nil
            }
            return reasons.updateValue((.now, 0), forKey: reason)?.suppressed ?? 0
        }
        guard let suppressed else { return }
        logger.warning(
            "\(event)",
            metadata: ["client": "\(client)", "reason": "\(reason)", "suppressed": "\(suppressed)"])
    }
}
