package import CacheMap

/// A result in a remote cache, with the cost of fetching it and of running its step instead.
package struct RemoteCacheHit: Hashable, Sendable {
    /// The minimum saving for which the step runs.
    ///
    /// Estimates are imprecise, and a result that others have used is preferable.
    package static let savingSecondsMin = 1.0

    /// The cache's name in build reports.
    package var place: String
    /// The bytes to download of the layers that the step itself produced.
    ///
    /// The layers below them are needed to run the step too.
    package var bytes: Int64
    package var bytesPerSecond: Double
    /// The step's expected run time; nil if unknown.
    package var runSeconds: Double?
    /// The inputs whose results are in the same cache.
    package var cachedInputs: Set<LiveEdge>
    /// The runs whose files the step read, if the cache matched their definitions rather than the files.
    package var reads = Lineage()

    package init(
        place: String, bytes: Int64, bytesPerSecond: Double = DownloadRate.assumed, runSeconds: Double? = nil,
        cachedInputs: Set<LiveEdge> = []
    ) {
        self.place = place
        self.bytes = bytes
        self.bytesPerSecond = bytesPerSecond
        self.runSeconds = runSeconds
        self.cachedInputs = cachedInputs
    }

    package var fetchSeconds: Double { Double(max(0, bytes)) / max(1, bytesPerSecond) }

    /// Whether running the step is faster than fetching its result.
    ///
    /// A step without an estimate is assumed to be long, since it was worth caching.
    package var isRunFaster: Bool { runSeconds.map { $0 + Self.savingSecondsMin < fetchSeconds } ?? false }
}
