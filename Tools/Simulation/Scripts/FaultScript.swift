/// The faults of a simulated cluster and their times.
///
/// A script can be printed, generated at random and shrunk.
///
/// In text, entries are separated by `;`. Each has its start in tenths of a period, the fault, and `for` its duration,
/// as in `120 crash 3 host for 200 snapshot; 50 split 0,2,5 for 80`.
package struct FaultScript: Hashable, Sendable {
    package enum Fault: Hashable, Sendable {
        /// The process is killed, with or without its host.
        ///
        /// It restarts when the entry ends.
        case crash(Int, withHost: Bool, keepsSnapshot: Bool)
        case leave(Int)
        /// The process is paused while its kernel answers, or the whole host is paused.
        case stall(Int, withHost: Bool)
        /// A partition between these nodes and the rest.
        case split([Int])
        /// All traffic from the first node to the second is dropped.
        case oneWay(Int, Int)
        /// Datagrams of this node are dropped both ways.
        case blocked(Int)
        /// Larger UDP payloads are dropped.
        case sizeLimit(Int)
        /// Datagram loss in bursts of this mean length.
        case loss(percent: Int, burst: Int)
        case corruption(percent: Int)
        case duplication(percent: Int)
        /// This percentage of the datagrams arrives up to 30 s late.
        case late(percent: Int)
        /// A second process with this node's identity and snapshot.
        case clone(Int)
        /// The wall clock is set forward or back, in seconds.
        case clockJump(Int, seconds: Int)
        /// The monotonic clock drifts by this many parts per thousand.
        case drift(Int, perMille: Int)
        /// An operator tells this node to rotate the cluster keys.
        case rotate(Int)
    }

    package struct Entry: Hashable, Sendable {
        /// In tenths of a period.
        package var at: Int
        package var fault: Fault
        /// The duration in tenths of a period; 0 for a permanent crash or clone.
        package var lasts: Int
    }

    package var entries: [Entry]

    package init(_ entries: [Entry]) { self.entries = entries }

    /// Whether the script needs nodes with keys.
    var rotates: Bool { self != withoutRotations }

    var withoutRotations: FaultScript {
        FaultScript(entries.filter { if case .rotate = $0.fault { false } else { true } })
    }

    /// No fault begins or ends later than this.
    package static let tenthsMax = 10_000
    package static let entriesMax = 1_000
}
