package import Interfaces

/// What an operator decides about a node's disk: policies, which are followed after builds, and a ceiling, which holds always.
///
/// What is not said is as in BuildKit: the cache may have 80 % of the disk, at most 100 GB, and a fifth of the disk stays
/// free. Steps need a disk with room, so the ceiling holds for nodes that collect nothing otherwise, too. A size of 0 is as
/// good as none.
package struct DiskLimits: Sendable, Hashable {
    /// One policy as it is configured.
    package struct Policy: Sendable, Hashable {
        package var filters: [String] = []
        package var includesAll = false
        /// Nanoseconds; 0 is no such time.
        package var keepDuration: Int64 = 0
        package var reserved: DiskSpace?
        package var maximum: DiskSpace?
        package var minimumFree: DiskSpace?

        package init() {}

        /// The policy on a disk of `total` bytes.
        func policy(on total: Int64) -> GCPolicy {
            GCPolicy(
                filters: filters, includesAll: includesAll, keepDuration: keepDuration,
                reservedBytes: reserved?.bytes(of: total) ?? 0, bytesMax: maximum?.bytes(of: total) ?? 0,
                freeBytesMin: minimumFree?.bytes(of: total) ?? 0)
        }
    }

    /// Whether policies are followed.
    package var collects = true
    /// In the order in which they are followed; nil means the usual ones with the limits below.
    package var policies: [Policy]?
    package var reserved: DiskSpace?
    /// The cache's largest size; also the ceiling.
    package var maximum: DiskSpace?
    package var minimumFree: DiskSpace?
    /// How much one step may write; nil is the default, and 0 is no limit.
    package var step: DiskSpace?
    /// Nodes that should have each result that is worth keeping, this one included.
    package var copiesMin = 1
    /// Seconds that a step has to have taken for its result to be worth keeping.
    package var replicatedCostMin = 10.0

    package init() {}

    // MARK: Policies

    private static let hour: Int64 = 3_600_000_000_000
    /// Within this time clients' directories and cache mounts are kept while the cache is small.
    private static let sourcesMaxAge = 48 * hour
    private static let sourcesBytes: Int64 = 512_000_000
    private static let cacheMaxAge = 60 * 24 * hour
    private static let defaultReservedMax: Int64 = 10_000_000_000
    private static let defaultBytesMax: Int64 = 100_000_000_000

    /// Whether the operator says how much of the disk stays free.
    var hasFreeSpaceTarget: Bool { policies != nil || (minimumFree?.bytes(of: .max) ?? 0) > 0 }

    /// What is followed on a disk of `total` bytes, in this order; none when the node collects nothing.
    package func policies(on total: Int64) -> [GCPolicy] {
        guard collects else { return [] }
        if let policies {
            // The operator's own policies replace the usual ones, but not the wish for free space.
            let free = GCPolicy(
                includesAll: true, reservedBytes: reservedBytes(of: total),
                freeBytesMin: minimumFree?.bytes(of: total) ?? 0)
            return policies.map { $0.policy(on: total) } + (free.freeBytesMin > 0 ? [free] : [])
        }
        var last = GCPolicy(
            reservedBytes: reservedBytes(of: total), bytesMax: maximum?.bytes(of: total) ?? 0,
            freeBytesMin: minimumFree?.bytes(of: total) ?? 0)
        if last == GCPolicy() {
            last.reservedBytes = min(DiskSpace.percent(10).bytes(of: total), Self.defaultReservedMax)
            last.bytesMax = min(DiskSpace.percent(80).bytes(of: total), Self.defaultBytesMax)
            last.freeBytesMin = DiskSpace.percent(20).bytes(of: total)
        }
        // What is made again most easily goes first, then what nobody has used for long, then whatever there is.
        let sources = GCPolicy(
            filters: ["type==source.local", "type==exec.cachemount", "type==source.git.checkout"],
            keepDuration: Self.sourcesMaxAge, bytesMax: Self.sourcesBytes)
        var (old, all) = (last, last)
        old.keepDuration = Self.cacheMaxAge
        all.includesAll = true
        return [sources, old, last, all]
    }

    /// No more than the cache may have.
    private func reservedBytes(of total: Int64) -> Int64 {
        let (reserved, most) = (reserved?.bytes(of: total) ?? 0, maximum?.bytes(of: total) ?? 0)
        return most > 0 ? min(reserved, most) : reserved
    }

    // MARK: Steps

    /// With the default policies, garbage collection keeps half of the cache beside a step that writes up to a third.
    private static let stepShare = DiskSpace.percent(30)
    /// A disk of which other programs leave less than this counts as filled by them.
    private static let usableShareMin = DiskSpace.percent(20)

    /// The disk limit of a step on a disk of `total` bytes, of which other programs leave `share`; nil if there is none.
    package func stepLimit(on total: Int64, share: Int64) -> StepDiskLimit? {
        guard let bytes = step?.bytes(of: total) else {
            // Some file systems report no size.
            guard total > 0 else { return nil }
            return StepDiskLimit(
                bytes: Self.stepShare.bytes(of: share),
                isReducedByFullDisk: share < Self.usableShareMin.bytes(of: total)
            )
        }
        return bytes > 0 ? StepDiskLimit(bytes: bytes) : nil
    }

    // MARK: Ceiling

    /// What the disk has free before a step begins, whatever the policies say.
    private static let hardFreeSpace = DiskSpace.percent(10)
    /// More than what a disk needs not to be called low, at which steps go to other nodes.
    private static let hardFreeBytesMax: Int64 = 2 << 30
    /// The floor is at most this part of what other programs leave: they must not cost a node its whole cache.
    ///
    /// With a smaller part more nodes would count as low though they could make room.
    private static let hardFreeDivisor: Int64 = 3

    /// The ceiling on a disk of `total` bytes, of which other programs leave `share`.
    package func hardLimit(on total: Int64, share: Int64) -> DiskHardLimit {
        DiskHardLimit(
            bytesMax: maximum.map { $0.bytes(of: total) }.flatMap { $0 > 0 ? $0 : nil },
            freeBytesMin: min(Self.hardFreeSpace.bytes(of: total), Self.hardFreeBytesMax, max(0, share) / Self.hardFreeDivisor),
            reservedBytes: reservedBytes(of: total))
    }
}

/// The limits under which work may begin.
package struct DiskHardLimit: Sendable, Hashable {
    /// Of all that the node keeps; nil is no limit.
    package var bytesMax: Int64?
    package var freeBytesMin: Int64
    /// What the operator wants kept even if other programs fill the disk.
    package var reservedBytes: Int64

    package init(bytesMax: Int64?, freeBytesMin: Int64, reservedBytes: Int64 = 0) {
        self.bytesMax = bytesMax
        self.freeBytesMin = freeBytesMin
        self.reservedBytes = reservedBytes
    }

    /// Whether work that needs `room` may begin on a disk with `free` bytes, on which the node has `total`.
    package func admits(_ space: Int64, total: Int64, free: Int64) -> Bool {
        guard free - space >= freeBytesMin else { return false }
        return bytesMax.map { total + space <= $0 } ?? true
    }

    /// A collection goes on to this part below the ceiling: the next step would have to wait for another one otherwise.
    private static let headroomDivisor: Int64 = 10
    /// It leaves this part more than the floor, for the same reason.
    private static let freeHeadroomDivisor: Int64 = 2

    /// What makes so much room, whatever it takes but the reserve.
    package func policy(for space: Int64) -> GCPolicy {
        // At least 1: 0 would be no limit.
        GCPolicy(
            includesAll: true, reservedBytes: reservedBytes,
            bytesMax: bytesMax.map { max(1, $0 - $0 / Self.headroomDivisor - space) } ?? 0,
            freeBytesMin: freeBytesMin + freeBytesMin / Self.freeHeadroomDivisor + space)
    }
}

extension GCPolicy {
    /// The policy on a disk of which other programs leave `share` bytes: free space that no collection can make is no aim.
    ///
    /// The cache keeps half of what they leave then, as it would go as a whole otherwise, and in vain. Where nobody has asked
    /// for that much free space, it always keeps half.
    func within(_ share: Int64, isConfigured: Bool) -> GCPolicy {
        guard freeBytesMin > (isConfigured ? share : share / 2) else { return self }
        var policy = self
        policy.freeBytesMin = max(1, share / 2)
        return policy
    }
}

/// Room on a disk, as operators write it: a number of bytes, or a share of the whole disk.
package enum DiskSpace: Sendable, Hashable {
    case bytes(Int64)
    case percent(Int64)

    /// The bytes that it is on a disk of `total` bytes.
    package func bytes(of total: Int64) -> Int64 {
        switch self {
        case .bytes(let bytes): bytes
        // Divided first: a disk may be larger than a hundredth of the greatest number.
        case .percent(let share): total / 100 * share
        }
    }
}
