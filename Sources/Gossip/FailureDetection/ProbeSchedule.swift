internal import ClusterModel

/// Assigns probe targets so that, with equal tables, each member is probed exactly once per period.
///
/// In period k, the member at index i of the sorted list of n probes index i + 1 + (k mod (n − 1)). k derives from the
/// wall clock. A skew of a few periods only makes the choice look random, as in SWIM.
struct ProbeSchedule: Sendable {
    let period: Duration
    /// Wall clock minus monotonic clock minus the node's own phase.
    private var offsetNanoseconds: Int64

    /// The nodes' phases are spread over 1/4 of a period.
    ///
    /// That softens bursts and keeps the gap between two probes of a member below 1.25 periods.
    private static let phaseShareReciprocal: Int64 = 4

    init(period: Duration, wallClockOffset: Duration, id: PeerID) {
        self.period = period
        offsetNanoseconds = 0
        wallClockRead(offset: wallClockOffset, id: id)
    }

    mutating func wallClockRead(offset: Duration, id: PeerID) {
        let phase = Int64(SplitMix64.mix(id.rawValue) >> 33) % max(1, period.nanoseconds / Self.phaseShareReciprocal)
        offsetNanoseconds = offset.nanoseconds &- phase
    }

    /// The number of the period that contains `now`.
    func round(at now: MonotonicInstant) -> Int64 {
        let wall = now.nanoseconds &+ offsetNanoseconds
        let length = period.nanoseconds
        return wall >= 0 ? wall / length : -((length - 1 - wall) / length)
    }

    func start(ofRound round: Int64) -> MonotonicInstant {
        MonotonicInstant(nanoseconds: round &* period.nanoseconds &- offsetNanoseconds)
    }

    /// Returns the member to probe in `round`; nil if there is no other member.
    ///
    /// `members` is sorted and contains `own`.
    static func target(inRound round: Int64, among members: [PeerID], own: PeerID) -> PeerID? {
        guard members.count > 1, let place = members.firstIndex(of: own) else { return nil }
        let others = Int64(members.count - 1)
        let shift = ((round % others) + others) % others
        return members[(place + 1 + Int(shift)) % members.count]
    }
}
