internal import ClusterModel

/// The settings of a node's membership protocol.
///
/// All timeouts are multiples of `period`.
package struct GossipConfiguration: Sendable {
    /// The protocol period T; a node sends one probe per period.
    package var period: Duration = .seconds(1)
    /// The maximum UDP payload after encryption, in bytes; at least 512.
    package var packetLimit = 1_200
    /// The overhead of encryption per datagram, in bytes.
    package var sealOverheadBytes = 52
    /// Unix time minus the monotonic clock, with which all nodes number the periods alike (see `ProbeSchedule`).
    package var wallClockOffset: Duration = .zero
    /// The minimum time from the first accusation to a verdict, in periods.
    ///
    /// A host that was frozen for less can still refute.
    package var suspicionPeriodsMin = 2.0
    /// The suspicion timeout with too few confirmations, without the term that grows with the cluster.
    package var suspicionPeriodsMax = 4.0
    /// The time for which dead and departed members are remembered; dead ones are pinged throughout.
    package var tombstoneTTL: Duration = .seconds(24 * 3_600)
    /// Time after the start in which a node that is alone retries its seeds without backoff.
    package var seedTimeout: Duration = .zero
    /// The rate limit for broadcasts and datagram repairs, in bytes per second; a burst may use two seconds' worth.
    ///
    /// Probes, accusations and refutations are exempt.
    package var bytesPerSecond = 64_000
    /// The minimum time between two membership snapshots.
    package var persistInterval: Duration = .seconds(5)

    package init() {}

    /// Returns (max + 2 · log2 n) periods.
    func suspicionPeriodsMax(membersUp: Int) -> Double {
        suspicionPeriodsMax + 2 * Double(Int.bitWidth - membersUp.leadingZeroBitCount - 1)
    }

    /// The smallest `packetLimit` that fits one probe with one member record.
    static let packetLimitMin = 512

    /// The maximum plaintext size of a datagram.
    package var datagramBytesMax: Int { packetLimit - sealOverheadBytes }

    /// The first validation error; nil if the configuration is valid.
    var validationError: GossipConfigurationError? {
        if packetLimit < Self.packetLimitMin || packetLimit > 65_507 {
            return .outOfRange(key: "packetLimit", value: "\(packetLimit)", allowed: "\(Self.packetLimitMin)...65507")
        }
        if sealOverheadBytes < 0 || sealOverheadBytes > 64 {
            return .outOfRange(key: "sealOverheadBytes", value: "\(sealOverheadBytes)", allowed: "0...64")
        }
        if period < .milliseconds(20) || period > .seconds(60) {
            return .outOfRange(key: "period", value: "\(period)", allowed: "20 ms ... 60 s")
        }
        if suspicionPeriodsMin < 1 || suspicionPeriodsMax < suspicionPeriodsMin || suspicionPeriodsMax > 1_000 {
            return .outOfRange(
                key: "suspicionPeriodsMin, suspicionPeriodsMax",
                value: "\(suspicionPeriodsMin), \(suspicionPeriodsMax)",
                allowed: "1 ≤ min ≤ max ≤ 1000")
        }
        return nil
    }
}

/// An invalid configuration of the membership protocol.
package enum GossipConfigurationError: Error, Hashable, Sendable, CustomStringConvertible {
    case outOfRange(key: String, value: String, allowed: String)
    /// The node's name, platforms, labels and version do not fit the gossiped member record.
    case metadataTooLarge(bytes: Int, limit: Int)
    case metadataInvalid(field: String)

    package var description: String {
        switch self {
        case .outOfRange(let key, let value, let allowed): "gossip: \(key) is \(value), allowed is \(allowed)"
        case .metadataTooLarge(let bytes, let limit):
            "gossip: name, platforms, labels and version take \(bytes) bytes, \(limit) are allowed: shorten or drop labels"
        case .metadataInvalid(let field):
            "gossip: \(field) of this node is empty, too long or has control characters"
        }
    }
}
