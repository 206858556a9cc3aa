internal import Cluster
internal import Interfaces
internal import Tasks

/// Caches the size of a node's cache by kind.
///
/// Counting lists all layers, which is too expensive for every scrape.
actor StoreSizes {
    /// The minimum interval between two counts.
    private static let intervalMin = Duration.seconds(10)
    /// The delay after a count, as a multiple of its duration.
    ///
    /// It bounds the CPU share of scrapes.
    private static let delayFactor = 50
    /// The time that a scrape waits for a count before it uses the previous one.
    private static let timeout = Duration.seconds(2)
    /// BuildKit's record types, which are reported even if they are empty.
    private static let kinds = [
        "regular", "source.local", "source.git.checkout", "exec.cachemount", "internal", CacheUsage.savedImageKind,
    ]

    private let cache: any LocalCache
    private var sizes: [String: UInt64] = [:]
    private let counts: SingleFlight<NoKey, Void>
    private var due = ContinuousClock.now

    init(_ cache: any LocalCache, jobs: TaskRegistry) {
        self.cache = cache
        counts = SingleFlight(jobs: jobs)
    }

    /// Returns the sizes, which are empty until the first count has finished.
    func current() async -> [String: UInt64] {
        guard due <= .now else { return sizes }
        // The count outlives a scrape that times out, so that the next scrape has its result.
        let counting = counts.start { await self.count() }
        _ = try? await withTimeout(Self.timeout) { try await counting.value }
        return sizes
    }

    private func count() async {
        let began = ContinuousClock.now
        if let records = try? await cache.diskUsage().records {
            sizes = Dictionary(uniqueKeysWithValues: Self.kinds.map { ($0, 0) })
            for record in records { sizes[record.kind, default: 0] += UInt64(clamping: record.size) }
        }
        due = .now + max(Self.intervalMin, began.duration(to: .now) * Self.delayFactor)
    }
}
