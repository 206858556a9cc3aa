package import Logging
internal import Synchronization

/// Logs and counts the corrupt data that a node finds in any of its stores.
package final class CorruptionLog: Sendable {
    /// The kind of corrupt data; the raw value is the label of the metric.
    package enum Kind: String, Sendable, CaseIterable {
        case layer, blob, context, records
    }

    /// Counts since the node started.
    package struct Counts: Sendable {
        /// The number of corrupt items found.
        package var found: [Kind: UInt64] = [:]
        /// Cache keys that were revoked because their steps had read a corrupt layer.
        package var revoked: UInt64 = 0
        /// Bytes that the scrub has verified.
        package var scrubbedBytes: UInt64 = 0
        /// The most recent corruption.
        var last: (time: ContinuousClock.Instant, description: String)?
        /// Corruption reports that were sent to peers.
        var reports = 0
    }

    /// The time for which `status` shows that a node has found corruption.
    private static let conditionTTL = Duration.seconds(24 * 3_600)

    let state = Mutex(Counts())
    private let logger: Logger

    package init(logger: Logger) { self.logger = logger }

    /// The current counts.
    package var counts: Counts { state.withLock { $0 } }

    /// A description of the most recent corruption; nil if none was found in the last 24 hours.
    package var recentDamage: String? {
        counts.last.flatMap { ContinuousClock.now - $0.time < Self.conditionTTL ? $0.description : nil }
    }

    /// Logs and counts corrupt data that has been taken out of use.
    package func record(_ kind: Kind, _ description: String) {
        state.withLock { counts in
            counts.found[kind, default: 0] += 1
            counts.last = (.now, description)
        }
        logger.error(
            "corrupt data was quarantined", metadata: ["kind": "\(kind.rawValue)", "damage": "\(description)"])
    }
}
