/// The guaranteed false hit rate, 1 in `oneIn` per lookup and node.
///
/// It is 0.1 / N for a cluster of size N.
///
/// N is rounded up to a power of two, so the guarantee always holds. It only decreases when the cluster has shrunk to a
/// quarter of it, so the rate does not flap around a power of two.
package struct FalseHitRate: Hashable, Sendable {
    /// Lookups per false hit.
    package private(set) var oneIn: Int

    /// `oneIn` per node of the cluster, so that a lookup finds at most 0.1 false holders.
    static let lookupsPerNode = 10
    /// The largest supported cluster; beyond it, pages would hold too few keys.
    static let clusterSizeMax = 65_536
    /// Small clusters start with headroom.
    ///
    /// Each doubling that needs no new pages costs one bit per key.
    static let clusterSizeMin = 16
    static let oneInMax = lookupsPerNode * clusterSizeMax
    /// The rate is recomputed when the cluster has shrunk by this factor.
    static let shrinkFactor = 4

    package init(clusterSize: Int) { oneIn = Self.lookupsPerNode * Self.powerOfTwo(clusterSize) }

    /// Creates a fixed rate for measurements, clamped to 2...`oneInMax`.
    package init(oneIn: Int) { self.oneIn = min(max(2, oneIn), Self.oneInMax) }

    /// Returns the rate for a cluster of this size, which is the current rate if that still fits.
    package func following(clusterSize: Int) -> FalseHitRate {
        let made = oneIn / Self.lookupsPerNode
        let fits = clusterSize <= made && max(clusterSize, Self.clusterSizeMin) * Self.shrinkFactor > made
        return fits ? self : FalseHitRate(clusterSize: clusterSize)
    }

    package var rate: Double { 1 / Double(oneIn) }

    private static func powerOfTwo(_ clusterSize: Int) -> Int {
        let wanted = min(max(clusterSizeMin, clusterSize), clusterSizeMax)
        return 1 << (Int.bitWidth - (wanted - 1).leadingZeroBitCount)
    }
}
