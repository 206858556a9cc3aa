internal import Admission
internal import ClusterModel
internal import Interfaces

/// The references of running builds, at the nodes that would also have the replicas of their records.
///
/// A new build can so learn from a few nodes whether another scope uses its reference.
struct ReferenceReservations {
    /// Three times the interval at which a build renews its reservation.
    static let ttl = Duration.seconds(90)

    private let pool: ResourcePool
    private var reservations: [String: (build: HistoryEntry, expiry: Duration, charge: Charge)] = [:]

    /// Reservations beyond an account's share of `countMax` are not stored.
    init(countMax: Int = 65_536) { pool = ResourcePool(of: "reserved references", capacity: countMax) }

    /// Reserves or renews a build's reference unless another scope has it, and returns the earlier reservation.
    ///
    /// The root scope takes it from any other, as its record would.
    mutating func reserve(_ build: HistoryEntry, of account: Account, at now: Duration) -> HistoryEntry? {
        let earlier = reservations[build.reference].flatMap { $0.expiry > now ? $0.build : nil }
        guard earlier.map({ $0.scope == build.scope || build.scope.isRoot }) ?? true else { return earlier }
        let renewed = earlier?.scope == build.scope ? reservations[build.reference]?.charge : nil
        if let charge = renewed ?? (try? pool.share(of: account).take()) {
            reservations[build.reference] = (build, now + Self.ttl, charge)
        }
        return earlier
    }

    mutating func expire(at now: Duration) { reservations = reservations.filter { $0.value.expiry > now } }
}
