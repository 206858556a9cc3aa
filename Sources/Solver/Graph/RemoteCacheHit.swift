package import CacheMap

/// A result that a cache outside the cluster has, and what it costs to fetch it or to run its step instead.
package struct RemoteCacheHit: Hashable, Sendable {
    /// Running has to save this much: estimates are not better, and a result that others have seen is worth something.
    package static let savingSecondsMin = 1.0

    /// What reports call the cache.
    package var place: String
    /// Bytes of the layers that the step itself made, as far as they have to come.
    ///
    /// The layers below are needed to run it, too.
    package var bytes: Int64
    package var bytesPerSecond: Double
    /// What the step took before; nil when nobody here has seen it run.
    package var runSeconds: Double?
    /// Inputs of the step whose results the same cache has.
    package var offeredInputs: Set<LiveEdge>
    /// The runs whose files the step read, if the cache was matched by their definitions and not by the files.
    package var reads = Lineage()

    package init(
        place: String, bytes: Int64, bytesPerSecond: Double = DownloadRate.assumed, runSeconds: Double? = nil,
        offeredInputs: Set<LiveEdge> = []
    ) {
        self.place = place
        self.bytes = bytes
        self.bytesPerSecond = bytesPerSecond
        self.runSeconds = runSeconds
        self.offeredInputs = offeredInputs
    }

    package var fetchSeconds: Double { Double(max(0, bytes)) / max(1, bytesPerSecond) }

    /// Whether the step is done before its result would be here.
    ///
    /// A step of unknown length is taken to be long: that is why somebody has cached it.
    package var isRunSooner: Bool { runSeconds.map { $0 + Self.savingSecondsMin < fetchSeconds } ?? false }
}
