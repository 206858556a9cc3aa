/// How fast content comes from registries and caches outside the cluster: an exponentially weighted mean.
package struct DownloadRate: Sendable {
    /// Smaller downloads say more of the way to the server than of its rate.
    package static let sampleBytesMin: Int64 = 1 << 20
    /// Assumed before the first download: what is assumed of links between nodes.
    package static let assumed = 100_000_000.0

    /// The weight of the newest sample.
    private static let newestWeight = 0.3

    private var measured: Double?

    package init() {}

    /// What the next download is expected to have.
    package var bytesPerSecond: Double { measured ?? Self.assumed }

    /// Learns of a download and the time until its layers were unpacked.
    package mutating func record(bytes: Int64, seconds: Double) {
        guard bytes >= Self.sampleBytesMin, seconds.isFinite, seconds > 0 else { return }
        let rate = Double(bytes) / seconds
        measured = measured.map { $0 + (rate - $0) * Self.newestWeight } ?? rate
    }
}
