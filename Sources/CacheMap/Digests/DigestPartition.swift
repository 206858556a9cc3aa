internal import ClusterModel

/// The division of an owner's hash space into pages: ordered, disjoint parts that cover it.
struct DigestPartition: Sendable {
    struct Part: Hashable, Sendable {
        var prefix: DigestPrefix
        /// The owner's sequence at the last change.
        var version: UInt32
        /// The number of short hashes in the part.
        var count: Int
    }

    /// Two sibling parts are merged when together they fill at most this percentage of a page.
    private static let mergePercent = 60

    private(set) var parts: [Part]
    private let capacity: Int

    /// Splits `hashes`, ascending, into parts of at most `capacity`.
    init(of hashes: [UInt32], capacity: Int, version: UInt32) {
        self.capacity = capacity
        parts = []
        split(.whole, hashes[...], version: version, into: &parts)
    }

    /// Counts changes in their parts, then splits and merges parts.
    ///
    /// `all` returns all hashes in ascending order.
    mutating func change(adds: [UInt32], removes: [UInt32], version: UInt32, all: () -> [UInt32]) {
        for (list, step) in [(adds, 1), (removes, -1)] {
            for hash in list {
                let place = place(of: hash)
                parts[place].count += step
                parts[place].version = version
            }
        }
        if parts.contains(where: { $0.count > capacity && $0.prefix.depth < DigestPrefix.depthMax }) {
            splitFull(all(), version: version)
        }
        if !removes.isEmpty { merge(version: version) }
        precondition(
            parts.first?.prefix.bits == 0 && parts.last?.prefix.last == .max,
            "\(parts.count) parts do not reach from the first hash to the last")
    }

    private func place(of short: UInt32) -> Int {
        parts.partitioningIndex { $0.prefix.bits > UInt64(short) << 32 } - 1
    }

    private mutating func splitFull(_ all: [UInt32], version: UInt32) {
        var fresh: [Part] = []
        for part in parts {
            guard part.count > capacity else {
                fresh.append(part)
                continue
            }
            split(part.prefix, Self.slice(all, part.prefix), version: version, into: &fresh)
        }
        parts = fresh
    }

    private func split(_ prefix: DigestPrefix, _ hashes: ArraySlice<UInt32>, version: UInt32, into parts: inout [Part])
    {
        guard hashes.count > capacity, prefix.depth < DigestPrefix.depthMax else {
            parts.append(Part(prefix: prefix, version: version, count: hashes.count))
            return
        }
        let (low, high) = prefix.halves
        let middle = Self.firstIndex(hashes, atLeast: high.bits)
        split(low, hashes[..<middle], version: version, into: &parts)
        split(high, hashes[middle...], version: version, into: &parts)
    }

    private mutating func merge(version: UInt32) {
        var merged: [Part] = []
        for part in parts {
            merged.append(part)
            while merged.count > 1, let parent = merged[merged.count - 1].prefix.parent,
                merged[merged.count - 2].prefix == parent.halves.0, merged[merged.count - 1].prefix == parent.halves.1,
                (merged[merged.count - 2].count + merged[merged.count - 1].count) * 100 <= capacity * Self.mergePercent
            {
                let right = merged.removeLast()
                let left = merged.removeLast()
                merged.append(Part(prefix: parent, version: version, count: left.count + right.count))
            }
        }
        parts = merged
    }

    private static func slice(_ all: [UInt32], _ prefix: DigestPrefix) -> ArraySlice<UInt32> {
        let start = firstIndex(all[...], atLeast: prefix.bits)
        guard prefix.last < .max else { return all[start...] }
        return all[start..<firstIndex(all[...], atLeast: prefix.last + 1)]
    }

    /// Returns the index of the first short hash at or above `bits`.
    private static func firstIndex(_ hashes: ArraySlice<UInt32>, atLeast bits: UInt64) -> Int {
        hashes.partitioningIndex { UInt64($0) << 32 >= bits }
    }
}

/// A part of the hash space: the hashes whose top `depth` bits are `bits`.
struct DigestPrefix: Hashable, Sendable {
    /// The prefix in the top bits, zero below.
    let bits: UInt64
    let depth: UInt8

    /// 2^24 pages hold more keys than any node has.
    static let depthMax: UInt8 = 24
    static let whole = DigestPrefix(bits: 0, depth: 0)

    func contains(_ hash: UInt64) -> Bool { (hash ^ bits) & mask == 0 }

    func overlaps(_ other: DigestPrefix) -> Bool { (bits ^ other.bits) & mask & other.mask == 0 }

    /// The halves with the next bit 0 and 1.
    var halves: (DigestPrefix, DigestPrefix) {
        let bit: UInt64 = 1 << (63 - UInt64(depth))
        return (DigestPrefix(bits: bits, depth: depth + 1), DigestPrefix(bits: bits | bit, depth: depth + 1))
    }

    /// The prefix that is one bit shorter; nil for the whole hash space.
    var parent: DigestPrefix? {
        guard depth > 0 else { return nil }
        return DigestPrefix(bits: bits & ~(1 << (64 - UInt64(depth))), depth: depth - 1)
    }

    /// The last hash of the part.
    var last: UInt64 { bits | ~mask }

    /// The encoded size of the prefix.
    var byteCount: Int { (Int(depth) + 7) / 8 }

    /// Whether all bits after the prefix are zero.
    var isCanonical: Bool { bits & ~mask == 0 }

    private var mask: UInt64 { depth == 0 ? 0 : ~0 << (64 - UInt64(depth)) }
}
