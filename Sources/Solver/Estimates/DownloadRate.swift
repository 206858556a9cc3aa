/// Estimates the download rate from registries and remote caches, as an exponentially weighted moving average.
package struct DownloadRate: Sendable {
    /// Smaller downloads measure latency rather than throughput.
    package static let sampleBytesMin: Int64 = 1 << 20
    /// The rate assumed before the first download, in bytes per second (about 1 Gbit/s).
    package static let assumed = 100_000_000.0

    /// The weight of the newest sample.
    private static let newestWeight = 0.3

    private var measured: Double?

    package init() {}

    /// The expected rate of the next download.
    package var bytesPerSecond: Double { measured ?? Self.assumed }

    /// Records a download; `seconds` includes unpacking its layers.
    package mutating func record(bytes: Int64, seconds: Double) {
        guard bytes >= Self.sampleBytesMin, seconds.isFinite, seconds > 0 else { return }
        let rate = Double(bytes) / seconds
        measured = measured.map { $0 + (rate - $0) * Self.newestWeight } ?? rate
    }
}
