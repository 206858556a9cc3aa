internal import ClusterModel
internal import Interfaces

/// The references of running builds, at the nodes that would also have the replicas of their records.
///
/// A new build can so learn from a few nodes whether another scope uses its reference.
struct ReferenceReservations {
    /// Three times the interval at which a build renews its reservation.
    static let ttl = Duration.seconds(90)
    /// The maximum number of reservations; further ones are not stored.
    static let countMax = 65_536

    private var reservations: [String: (build: HistoryEntry, expiry: Duration)] = [:]

    /// Reserves or renews a build's reference unless another scope has it, and returns the earlier reservation.
    ///
    /// The root scope takes it from any other, as its record would.
    mutating func reserve(_ build: HistoryEntry, at now: Duration) -> HistoryEntry? {
        let earlier = reservations[build.reference].flatMap { $0.expiry > now ? $0.build : nil }
        if earlier.map({ $0.scope == build.scope || build.scope.isRoot }) ?? (reservations.count < Self.countMax) {
            reservations[build.reference] = (build, now + Self.ttl)
        }
        return earlier
    }

    mutating func expire(at now: Duration) { reservations = reservations.filter { $0.value.expiry > now } }
}
