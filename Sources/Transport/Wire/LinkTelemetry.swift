internal import ClusterModel
internal import Logging

/// What the peer plane counts, and its warnings: one line per cause and minute, with how many were left out.
///
/// Datagrams and links share one. Lives on the loop's thread.
final class LinkTelemetry {
    let logger: Logger
    private let clusterName: String
    var counted = LinkCounters()
    var warnings = RateLimitedLog<Warning>()
    /// Why the last attempt to connect to each address failed.
    private(set) var dialFailures: [PeerAddress: WireError] = [:]
    /// With more addresses all are forgotten; the next attempts tell again.
    private static let dialFailuresMax = 256

    init(clusterName: String, logger: Logger) {
        self.clusterName = clusterName
        self.logger = logger
    }

    func recordDial(of address: PeerAddress, failure: WireError?) {
        if dialFailures.count >= Self.dialFailuresMax { dialFailures = [:] }
        dialFailures[address] = failure
    }

    /// Counts a datagram that went no further.
    func drop(_ cause: DatagramDrop, _ host: @autoclosure () -> String?) {
        counted.drop(cause)
        warn(.datagrams(cause), "datagrams are dropped: \(cause.explanation)", host() ?? "?")
    }

    /// Warns, unless the last line about this cause is younger than a minute.
    func warn(_ cause: Warning, _ text: @autoclosure () -> String, _ source: @autoclosure () -> String) {
        warnings.log(cause, to: logger, .warning, text(), ["source": "\(source())", "cluster": "\(clusterName)"])
    }
}

/// What is warned of, each once a minute.
enum Warning: Hashable, Sendable {
    case datagrams(DatagramDrop)
    case connections
    case incompatibleVersion
    case damagedLinks
    case violatedLinks
}
