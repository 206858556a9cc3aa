internal import ClusterModel
internal import Logging

/// The counters and rate-limited warnings that datagrams and links share.
///
/// It is confined to the event loop's thread.
final class LinkTelemetry {
    let logger: Logger
    private let clusterName: String
    var counted = LinkCounters()
    var warnings = RateLimitedLog<Warning>()
    /// The error of the last failed dial of each address.
    var dialFailures = BoundedCache<PeerAddress, WireError>(capacity: 256)

    init(clusterName: String, logger: Logger) {
        self.clusterName = clusterName
        self.logger = logger
    }

    /// Counts a dropped datagram and warns about it.
    func drop(_ cause: DatagramDrop, _ host: @autoclosure () -> String?) {
        counted.datagramDrops[cause, default: 0] += 1
        warn(.datagrams(cause), "datagrams are dropped: \(cause.explanation)", host() ?? "?")
    }

    /// Logs a warning, at most once per cause and minute.
    func warn(_ cause: Warning, _ text: @autoclosure () -> String, _ source: @autoclosure () -> String) {
        warnings.log(cause, to: logger, .warning, text(), ["source": "\(source())", "cluster": "\(clusterName)"])
    }
}

/// The causes of warnings, each with its own rate limit.
enum Warning: Hashable, Sendable {
    case datagrams(DatagramDrop)
    case connections
    case incompatibleVersion
    case retiredKey
    case damagedLinks
    case violatedLinks
}
