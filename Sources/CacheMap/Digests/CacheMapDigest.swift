package import ClusterModel

/// A node's own cache-map digest: its published cache keys as hashes in pages, with a log of changes.
///
/// Call `add` after a result is durable, and `remove` at least one protocol period before it is deleted. Then call
/// `flush` and publish the deltas that it returns. For a peer's `DigestRequest`, `answer` returns the missing deltas,
/// the changed pages, or all pages. Two keys may share a short hash; the owner counts them, so removal is exact.
package struct CacheMapDigest: Sendable {
    package struct Settings: Hashable, Sendable {
        /// The size of one page or delta, which must fit a gossip user record.
        package var pageBytes = 1_000
        /// The maximum size of all pages.
        ///
        /// Beyond it, only the most valuable keys are published.
        package var budget = 64_000
        package var encoding = DigestPage.Encoding.smaller
        /// A false hit rate that applies at every cluster size, for measurements.
        package var fixedRate: FalseHitRate?

        package init() {}
    }

    struct Entry: Sendable {
        var rank: Double
        var isPublished: Bool
    }

    /// The number of deltas that are kept to fill gaps, for at most `logMaxAge`.
    ///
    /// Larger gaps are filled with pages.
    package static let logMax = 1_024
    package static let logMaxAge: Duration = .seconds(600)
    /// The maximum size of the deltas in one response.
    ///
    /// Pages are also sent whenever they are smaller.
    static let logBytesMax = 500_000
    /// Up to this many removals are always sent as deltas, however few keys remain.
    static let removesMin = 256
    /// The share of the budget that stays published after an overflow.
    ///
    /// More keys are published again below `refillPercent`.
    private static let keptPercent = 90
    private static let refillPercent = 70
    /// The margin by which a use must raise an unpublished key above the lowest published rank to publish it.
    ///
    /// It equals twice the cost, or a use one half-life later. It keeps a working set that exceeds the budget from
    /// replacing keys on every use.
    private static let rankGainMin = 1.0

    package private(set) var epoch: UInt32
    package private(set) var sequence: UInt32 = 0
    package private(set) var root: UInt64 = 0
    package private(set) var rate: FalseHitRate
    package let settings: Settings
    private let hashKey: MapHashKey
    /// The held keys by full hash.
    private(set) var entries: [UInt64: Entry] = [:]
    /// The number of published keys per short hash, which is almost always one.
    private var published: [UInt32: UInt16] = [:]
    /// The short hashes that changed since the last flush, and whether each was announced at that flush.
    private(set) var changed: [UInt32: Bool] = [:]
    private var announcedCount = 0
    /// The lowest published rank; nil if all keys are published.
    private var rankMin: Double?
    private(set) var partition: DigestPartition
    var log: [(at: MonotonicInstant, delta: MapDelta)] = []
    var rendered: (sequence: UInt32, pages: [DigestPage])?

    /// Creates the digest of the currently held keys.
    ///
    /// `epoch` must be higher than in earlier runs of this node, such as the start time in Unix seconds. If the `last`
    /// run published exactly the same keys, its epoch continues instead, and no peer has to fetch anything.
    package init(
        epoch: UInt32, hashKey: MapHashKey, clusterSize: Int, entries held: some Sequence<MapEntry>,
        settings: Settings = Settings(), last: SavedPosition? = nil
    ) {
        self.hashKey = hashKey
        self.settings = settings
        rate = settings.fixedRate ?? last?.rate ?? FalseHitRate(clusterSize: clusterSize)
        self.epoch = max(1, epoch)
        partition = DigestPartition(of: [], capacity: 1, version: 0)
        for entry in held {
            entries[hashKey.hash(entry.key)] = Entry(rank: entry.rank, isPublished: false)
        }
        publishMore()
        for short in published.keys { root ^= MapPosition.mix(short) }
        if let last {
            if last.position.root == root, last.position.epoch > 0, settings.fixedRate == nil {
                self.epoch = last.position.epoch
                sequence = last.position.sequence
            } else {
                self.epoch = max(self.epoch, last.position.epoch + 1)
            }
        }
        resetAnnounced()
    }

    // MARK: State

    /// The number of held keys.
    package var count: Int { entries.count }
    /// The number of held keys as of `position`, which excludes those that the next flush announces.
    package var announcedKeyCount: Int {
        entries.count - changed.count { short, wasAnnounced in !wasAnnounced && published[short] != nil }
    }
    /// The number of published keys.
    package var publishedCount: Int { published.values.reduce(0) { $0 + Int($1) } }
    package var isPartial: Bool { rankMin != nil }
    /// The position as of the last flush.
    package var position: MapPosition { MapPosition(epoch: epoch, sequence: sequence, root: root) }
    package var saved: SavedPosition { SavedPosition(position: position, rate: rate) }
    package var hasChanges: Bool { !changed.isEmpty }
    /// The approximate size of a delta with the pending changes.
    package var changedBytes: Int { changed.count * 4 }

    // MARK: Changes

    package mutating func add(_ entry: MapEntry) {
        let hash = hashKey.hash(entry.key)
        let rank = entry.rank
        if let known = entries[hash] {
            entries[hash]?.rank = max(known.rank, rank)
            guard !known.isPublished else { return }
        } else {
            entries[hash] = Entry(rank: rank, isPublished: false)
        }
        if let rankMin, rank < rankMin { return }
        publish(hash)
        if published.count > keysMax { publishLess() }
    }

    /// Raises the rank of a held key after a use; other keys are ignored.
    ///
    /// An unpublished key is published at once if its rank rises enough, and otherwise competes in the next selection.
    package mutating func use(_ entry: MapEntry) {
        let hash = hashKey.hash(entry.key)
        let rank = entry.rank
        guard let known = entries[hash], rank > known.rank else { return }
        entries[hash]?.rank = rank
        guard !known.isPublished, let rankMin, rank >= rankMin + Self.rankGainMin else { return }
        publish(hash)
        if published.count > keysMax { publishLess() }
    }

    package mutating func remove(_ key: CacheKey) {
        let hash = hashKey.hash(key)
        guard let entry = entries[hash] else { return }
        if entry.isPublished { retract(hash) }
        entries[hash] = nil
        if rankMin != nil, published.count * 100 < keysMax * Self.refillPercent { publishMore() }
    }

    /// Whether `key` has been announced, or will be with the next flush.
    package func isPublished(_ key: CacheKey) -> Bool { entries[hashKey.hash(key)]?.isPublished ?? false }

    /// Returns the deltas since the last flush, in order; each fits a user record.
    ///
    /// Returns none and starts a new epoch if most keys were removed, because pages are smaller then, or if the epoch
    /// has run out of sequence numbers.
    package mutating func flush(at now: MonotonicInstant) -> [MapDelta] {
        var adds: [UInt32] = []
        var removes: [UInt32] = []
        for (short, wasAnnounced) in changed {
            let isHeld = published[short] != nil
            if isHeld, !wasAnnounced { adds.append(short) }
            if !isHeld, wasAnnounced { removes.append(short) }
        }
        changed.removeAll(keepingCapacity: true)
        guard !adds.isEmpty || !removes.isEmpty else { return [] }
        adds.sort()
        removes.sort()
        // Each delta contains a change, so the number of changes bounds the number of deltas.
        let isOver = adds.count + removes.count >= Int(MapPosition.sequencesEnd - sequence)
        if isOver || removes.count > Self.removesMin && removes.count * 2 > announcedCount {
            for short in adds + removes { root ^= MapPosition.mix(short) }
            beginEpoch()
            return []
        }
        announcedCount += adds.count - removes.count
        precondition(
            announcedCount == published.count, "\(announcedCount) hashes are announced, \(published.count) published")
        let deltas = deltas(adds[...], removes[...])
        for delta in deltas {
            log.append((now, delta))
            partition.change(
                adds: delta.adds, removes: delta.removes, version: delta.sequence, all: { published.keys.sorted() })
        }
        log.removeFirst(max(0, log.count - Self.logMax))
        return deltas
    }

    private mutating func deltas(_ adds: ArraySlice<UInt32>, _ removes: ArraySlice<UInt32>) -> [MapDelta] {
        var (adds, removes) = (adds, removes)
        var deltas: [MapDelta] = []
        while !adds.isEmpty || !removes.isEmpty {
            let capacity = settings.pageBytes - DigestMessage.tagBytes - MapDelta.headerBytes
            let added = MapDelta.fitting(adds, bytes: capacity - 1)
            let removed = MapDelta.fitting(removes, bytes: capacity - added.bytes)
            precondition(added.count + removed.count > 0, "a page of \(settings.pageBytes) bytes takes no hash")
            let (some, gone) = (Array(adds.prefix(added.count)), Array(removes.prefix(removed.count)))
            adds = adds.dropFirst(added.count)
            removes = removes.dropFirst(removed.count)
            for short in some + gone { root ^= MapPosition.mix(short) }
            sequence += 1
            precondition(sequence < MapPosition.sequencesEnd, "epoch \(epoch) has no sequence \(sequence)")
            deltas.append(
                MapDelta(
                    epoch: epoch, sequence: sequence, root: UInt32(truncatingIfNeeded: root), isPartial: isPartial,
                    adds: some, removes: gone))
        }
        return deltas
    }

    /// Changes the false hit rate, which starts a new epoch.
    ///
    /// Call `flush` first.
    package mutating func setRate(_ rate: FalseHitRate) {
        guard rate != self.rate else { return }
        self.rate = rate
        if published.count > keysMax { publishLess() } else if rankMin != nil { publishMore() }
        for (short, wasAnnounced) in changed where wasAnnounced != (published[short] != nil) {
            root ^= MapPosition.mix(short)
        }
        beginEpoch()
    }

    private mutating func beginEpoch() {
        epoch += 1
        sequence = 0
        log = []
        resetAnnounced()
    }

    /// Marks all published keys as announced.
    private mutating func resetAnnounced() {
        changed.removeAll()
        announcedCount = published.count
        rendered = nil
        partition = DigestPartition(
            of: published.keys.sorted(),
            capacity: DigestPage.capacity(bytes: settings.pageBytes, rate: rate, encoding: settings.encoding),
            version: sequence)
    }

    // MARK: Budget

    /// The number of keys that fit the budget; page headers add about 2 %.
    private var keysMax: Int {
        let perPage = DigestPage.capacity(bytes: settings.pageBytes, rate: rate, encoding: settings.encoding)
        return max(1, settings.budget * perPage / settings.pageBytes)
    }

    private mutating func publish(_ hash: UInt64) {
        let short = MapDelta.short(hash)
        entries[hash]?.isPublished = true
        if changed[short] == nil { changed[short] = published[short] != nil }
        published[short, default: 0] += 1
    }

    private mutating func retract(_ hash: UInt64) {
        let short = MapDelta.short(hash)
        guard let count = published[short] else {
            preconditionFailure("hash \(hash) is taken back, and no key with short hash \(short) is published")
        }
        entries[hash]?.isPublished = false
        if changed[short] == nil { changed[short] = true }
        published[short] = count == 1 ? nil : count - 1
    }

    private mutating func publishLess() { publishBest(keysMax * Self.keptPercent / 100) }

    private mutating func publishMore() {
        publishBest(entries.count <= keysMax ? entries.count : keysMax * Self.keptPercent / 100)
    }

    /// Publishes exactly the `count` highest-ranked entries.
    ///
    /// Ties are broken by hash, so a restart selects the same ones.
    private mutating func publishBest(_ count: Int) {
        guard entries.count > count else {
            for (hash, entry) in entries where !entry.isPublished { publish(hash) }
            rankMin = nil
            return
        }
        let order = entries.map { ($0.value.rank, $0.key) }.sorted { $0 > $1 }
        for (_, hash) in order.prefix(count) where entries[hash]?.isPublished == false { publish(hash) }
        for (_, hash) in order.dropFirst(count) where entries[hash]?.isPublished == true { retract(hash) }
        rankMin = order[max(0, count - 1)].0
    }

    // MARK: Responses

    /// Returns all pages as of the last flush.
    package mutating func pages() -> [DigestPage] {
        if let rendered, rendered.sequence == sequence { return rendered.pages }
        precondition(changed.isEmpty, "pages are made after a flush")
        let hashes = entries.compactMap { $0.value.isPublished ? $0.key : nil }.sorted()
        var pages: [DigestPage] = []
        var start = 0
        for part in partition.parts {
            var end = start
            while end < hashes.count, hashes[end] <= part.prefix.last { end += 1 }
            render(part.prefix, hashes[start..<end], version: part.version, into: &pages)
            start = end
        }
        rendered = (sequence, pages)
        return pages
    }

    /// Encodes a page, and splits it in two if it exceeds the page size.
    private func render(
        _ prefix: DigestPrefix, _ hashes: ArraySlice<UInt64>, version: UInt32, into pages: inout [DigestPage]
    ) {
        let page = DigestPage(
            of: hashes, prefix: prefix, version: version, rate: rate, encoding: settings.encoding)
        guard page.encoded().count > settings.pageBytes, prefix.depth < DigestPrefix.depthMax else {
            pages.append(page)
            return
        }
        let (low, high) = prefix.halves
        let middle = hashes.firstIndex { $0 >= high.bits } ?? hashes.endIndex
        render(low, hashes[..<middle], version: version, into: &pages)
        render(high, hashes[middle...], version: version, into: &pages)
    }

    /// Returns the messages that bring the requester up to date, in order; each fits one stream message.
    ///
    /// Call `flush` first.
    package mutating func answer(_ request: DigestRequest, at now: MonotonicInstant) -> [DigestPages] {
        guard request.epoch == epoch, request.sequence <= sequence else { return answer(pages(), isWhole: true) }
        log.removeFirst(log.prefix { now - $0.at > Self.logMaxAge }.count)
        let missing = log.map(\.delta).filter { $0.sequence > request.sequence }
        let fresh = partition.parts.count { $0.version > request.sequence }
        let deltaBytes = missing.reduce(0) { $0 + $1.byteCount }
        let isLogged = missing.count == Int(sequence - request.sequence)
        if isLogged, deltaBytes <= min(Self.logBytesMax, max(1, fresh) * settings.pageBytes) {
            return [part([], deltas: missing, isWhole: false, isFirst: true, isLast: true)]
        }
        return answer(pages().filter { $0.version > request.sequence }, isWhole: false)
    }

    private func answer(_ pages: [DigestPage], isWhole: Bool) -> [DigestPages] {
        var answers: [DigestPages] = []
        var rest = pages[...]
        repeat {
            let some = Array(rest.prefix(DigestPages.pagesMax))
            rest = rest.dropFirst(some.count)
            answers.append(part(some, deltas: [], isWhole: isWhole, isFirst: answers.isEmpty, isLast: rest.isEmpty))
        } while !rest.isEmpty
        return answers
    }

    private func part(
        _ pages: [DigestPage], deltas: [MapDelta], isWhole: Bool, isFirst: Bool, isLast: Bool
    ) -> DigestPages {
        DigestPages(
            position: position, rate: rate, isWhole: isWhole, isFirst: isFirst, isLast: isLast, isPartial: isPartial,
            pages: pages, deltas: deltas)
    }
}
