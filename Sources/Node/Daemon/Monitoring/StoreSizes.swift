internal import Interfaces
internal import Tasks

/// The bytes of a node's cache by kind, counted seldom: a count reads the list of all layers, however often somebody scrapes.
actor StoreSizes {
    /// A count is good for so long at least.
    private static let intervalMin = Duration.seconds(10)
    /// The pause after a count is so many times its duration, which bounds the share of a processor that scrapes take.
    private static let delayFactor = 50
    /// A scrape waits so long for a count, and then shows the one before.
    private static let timeout = Duration.seconds(2)
    /// BuildKit's kinds, which are shown even when they are empty.
    private static let kinds = ["regular", "source.local", "source.git.checkout", "exec.cachemount", "internal"]

    private let cache: any LocalCache
    private var sizes: [String: UInt64] = [:]
    private var counting: Promise<Void>?
    private var due = ContinuousClock.now

    init(_ cache: any LocalCache) { self.cache = cache }

    /// Empty until the first count has ended.
    func current() async -> [String: UInt64] {
        if counting == nil, due <= .now {
            counting = Promise()
            // It outlives a scrape that gives up, so that the next one has its result.
            Task { await count() }
        }
        if let counting { try? await withTimeout(Self.timeout) { try await counting.value } }
        return sizes
    }

    private func count() async {
        let began = ContinuousClock.now
        if let records = try? await cache.diskUsage().records {
            sizes = Dictionary(uniqueKeysWithValues: Self.kinds.map { ($0, 0) })
            for record in records { sizes[record.kind, default: 0] += UInt64(clamping: record.size) }
        }
        due = .now + max(Self.intervalMin, began.duration(to: .now) * Self.delayFactor)
        counting.take()?.fulfil(())
    }
}
