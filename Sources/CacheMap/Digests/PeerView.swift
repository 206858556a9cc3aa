internal import ClusterModel

/// The replica of one peer's digest: its pages, and the changes since they were fetched.
struct PeerView: Sendable {
    /// The maximum number of buffered deltas after a gap.
    static let waitingMax = 64
    /// The maximum number of changes on top of the pages.
    ///
    /// Their false hits stay far below those of the pages.
    static let changesMax = 16_384
    /// The maximum number of pages per peer, about 4 MB encoded.
    ///
    /// It bounds the memory that a peer can occupy.
    static let pagesMax = 4_096

    private(set) var position: MapPosition
    private(set) var rate: FalseHitRate
    private(set) var isPartial = false
    /// Whether the owner's current boot has confirmed this digest.
    var isConfirmed = true
    var isLive = true
    /// Orders the owners by when they went down; 0 if this one never did.
    var downSequence: UInt64 = 0
    private(set) var pages: PageTable
    /// The short hashes that were added (true) or removed since the pages were fetched.
    private(set) var changes: [UInt32: Bool] = [:]
    private var waiting: [UInt32: MapDelta] = [:]

    /// Creates the replica of a digest that was empty at the start of its epoch.
    init(epoch: UInt32) {
        position = MapPosition(epoch: epoch, sequence: 0, root: 0)
        rate = FalseHitRate(clusterSize: 1)
        pages = PageTable()
    }

    /// Creates a replica from a complete response; fails unless its pages cover the hash space exactly once.
    init?(_ pages: [DigestPage], _ answer: DigestPages) {
        guard let table = PageTable(pages) else { return nil }
        position = answer.position
        rate = answer.rate
        isPartial = answer.isPartial
        self.pages = table
    }

    var isUsable: Bool { isLive && isConfirmed }
    var request: DigestRequest { DigestRequest(epoch: position.epoch, sequence: position.sequence) }
    var hasGap: Bool { !waiting.isEmpty }

    func mayHold(_ hash: UInt64) -> Bool {
        if !changes.isEmpty, let wasAdded = changes[MapDelta.short(hash)] { return wasAdded }
        return pages.mayContain(hash)
    }

    /// Applies a delta of the replica's epoch.
    mutating func apply(_ delta: MapDelta) -> PeerDigests.Outcome {
        guard delta.sequence > position.sequence else { return .ignored }
        guard delta.sequence == position.sequence + 1 else {
            if waiting.count < Self.waitingMax { waiting[delta.sequence] = delta }
            return .behind
        }
        guard advance(by: delta) else { return .unusable(.damaged) }
        while let next = waiting.removeValue(forKey: position.sequence + 1) {
            guard advance(by: next) else { return .unusable(.damaged) }
        }
        guard changes.count <= Self.changesMax else { return .unusable(.full) }
        let sequence = position.sequence
        waiting = waiting.filter { $0.key > sequence }
        return waiting.isEmpty ? .applied : .behind
    }

    /// Applies the next delta.
    ///
    /// Returns false if the root then differs from the owner's, so a change was lost or duplicated.
    private mutating func advance(by delta: MapDelta) -> Bool {
        precondition(
            delta.epoch == position.epoch && delta.sequence == position.sequence + 1,
            "delta \(delta.epoch).\(delta.sequence) does not follow \(position.epoch).\(position.sequence)")
        for short in delta.adds {
            changes[short] = true
            position.root ^= MapPosition.mix(short)
        }
        for short in delta.removes {
            changes[short] = false
            position.root ^= MapPosition.mix(short)
        }
        position.sequence = delta.sequence
        isPartial = delta.isPartial
        return UInt32(truncatingIfNeeded: position.root) == delta.root
    }

    /// Replaces the pages that `fresh` overlaps.
    ///
    /// Returns false unless the result covers every hash once and stays within `pagesMax`.
    mutating func replace(_ fresh: [DigestPage], _ answer: DigestPages) -> Bool {
        guard let merged = pages.replacing(fresh), merged.pages.count <= Self.pagesMax else { return false }
        let replaced = fresh.map(\.prefix).sorted { $0.bits < $1.bits }
        pages = merged
        changes = changes.filter { !Self.covers(replaced, UInt64($0.key) << 32) }
        position = answer.position
        rate = answer.rate
        isPartial = answer.isPartial
        let sequence = position.sequence
        waiting = waiting.filter { $0.key > sequence }
        return true
    }

    private static func covers(_ prefixes: [DigestPrefix], _ hash: UInt64) -> Bool {
        let end = prefixes.partitioningIndex { $0.bits > hash }
        return end > 0 && prefixes[end - 1].contains(hash)
    }
}
