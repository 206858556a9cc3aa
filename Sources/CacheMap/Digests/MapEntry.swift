/// A cache key that a node holds, with the inputs to its rank.
package struct MapEntry: Hashable, Sendable {
    package var key: CacheKey
    /// The time that the result took to build, in seconds.
    package var cost: Double
    /// Unix time in seconds.
    package var lastUsed: Int64

    package init(key: CacheKey, cost: Double, lastUsed: Int64) {
        self.key = key
        self.cost = cost
        self.lastUsed = lastUsed
    }

    /// The number of seconds after which an unused result has lost half its value.
    static let halfLife = 86_400.0
    /// The minimum cost, because even an instant result is worth a round trip.
    static let costMin = 0.01
    static let costMax = 1e9

    /// log2 of cost × 2^(−age / half-life), without a term that is equal for all entries, so it does not change over
    /// time.
    var rank: Double {
        let cost = cost.isFinite ? min(max(cost, Self.costMin), Self.costMax) : Self.costMin
        return Logarithms.binary(cost) + Double(lastUsed) / Self.halfLife
    }
}
