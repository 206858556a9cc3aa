package import Interfaces

/// The garbage collection settings of a node: policies, which are applied after builds, and a hard limit, which always
/// applies.
///
/// The defaults are BuildKit's: the cache may use 80 % of the disk, at most 100 GB, and 20 % of the disk stays free.
/// Steps need disk space, so the hard limit also applies when garbage collection is disabled. A size of 0 means unset.
package struct DiskLimits: Sendable, Hashable {
    /// A garbage collection policy as configured.
    package struct Policy: Sendable, Hashable {
        package var filters: [String] = []
        package var includesAll = false
        /// In nanoseconds; 0 means unset.
        package var keepDuration: Int64 = 0
        package var reserved: DiskSpace?
        package var maximum: DiskSpace?
        package var minimumFree: DiskSpace?

        package init() {}

        /// Resolves the policy for a disk of `total` bytes.
        func policy(on total: Int64) -> GCPolicy {
            GCPolicy(
                filters: filters, includesAll: includesAll, keepDuration: keepDuration,
                reservedBytes: reserved?.bytes(of: total) ?? 0, bytesMax: maximum?.bytes(of: total) ?? 0,
                freeBytesMin: minimumFree?.bytes(of: total) ?? 0)
        }
    }

    /// Whether the policies are applied.
    package var collects = true
    /// The policies in the order in which they apply; nil selects the default policies with the limits below.
    package var policies: [Policy]?
    package var reserved: DiskSpace?
    /// The maximum size of the cache, which is also the hard limit.
    package var maximum: DiskSpace?
    package var minimumFree: DiskSpace?
    /// The maximum that one step may write; nil selects the default, and 0 means no limit.
    package var step: DiskSpace?
    /// The minimum number of nodes, including this one, that should store each replicated result.
    package var copiesMin = 1
    /// The minimum duration in seconds of a step whose result is replicated.
    package var replicatedCostMin = 10.0

    package init() {}

    // MARK: Policies

    private static let hour: Int64 = 3_600_000_000_000
    /// The time for which build contexts and cache mounts are kept while the cache is small.
    private static let sourcesMaxAge = 48 * hour
    private static let sourcesBytes: Int64 = 512_000_000
    private static let cacheMaxAge = 60 * 24 * hour
    private static let defaultReservedMax: Int64 = 10_000_000_000
    private static let defaultBytesMax: Int64 = 100_000_000_000

    /// Whether the operator has configured how much of the disk stays free.
    var hasFreeSpaceTarget: Bool { policies != nil || (minimumFree?.bytes(of: .max) ?? 0) > 0 }

    /// Returns the policies for a disk of `total` bytes, in order; none if garbage collection is disabled.
    package func policies(on total: Int64) -> [GCPolicy] {
        guard collects else { return [] }
        if let policies {
            // Custom policies replace the default ones, but the free space target still applies.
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
        // Evict what is cheapest to recreate first, then what has long been unused, then anything else.
        let sources = GCPolicy(
            filters: ["type==source.local", "type==exec.cachemount", "type==source.git.checkout"],
            keepDuration: Self.sourcesMaxAge, bytesMax: Self.sourcesBytes)
        var (old, all) = (last, last)
        old.keepDuration = Self.cacheMaxAge
        all.includesAll = true
        return [sources, old, last, all]
    }

    /// Returns the free space that the policies keep on a disk of `total` bytes, of which other programs leave `share`;
    /// 0 if they keep none.
    package func freeSpaceTarget(on total: Int64, share: Int64) -> Int64 {
        policies(on: total).map { $0.within(share, isConfigured: hasFreeSpaceTarget).freeBytesMin }.max() ?? 0
    }

    /// Returns the reserved space, capped at the maximum cache size.
    private func reservedBytes(of total: Int64) -> Int64 {
        let (reserved, most) = (reserved?.bytes(of: total) ?? 0, maximum?.bytes(of: total) ?? 0)
        return most > 0 ? min(reserved, most) : reserved
    }

    // MARK: Shares of cache scopes

    /// Returns the space that the default policies allow on a disk of `total` bytes, of which others leave `share`.
    ///
    /// On a disk that other programs have filled, work must fail for that reason, so that another node takes it.
    static func usableBytes(on total: Int64, share: Int64) -> Int64 {
        DiskSpace.percent(80).bytes(of: min(total, max(share, usableShareMin.bytes(of: total))))
    }

    /// Returns the size of the cache, from which the defaults for scopes, saved images and the history follow.
    package func capacity(on total: Int64, share: Int64) -> Int64 {
        let usable = total > 0 ? Self.usableBytes(on: total, share: share) : Self.defaultBytesMax
        return min(usable, hardLimit(on: total, share: share).bytesMax ?? .max)
    }

    // MARK: Steps

    /// With the default policies, garbage collection keeps half of the cache beside a step that writes up to a third.
    private static let stepShare = DiskSpace.percent(30)
    /// A disk counts as filled by other programs if they leave less than this share.
    private static let usableShareMin = DiskSpace.percent(20)

    /// Returns a step's disk limit on a disk of `total` bytes, of which other programs leave `share`; nil if there is
    /// none.
    ///
    /// By default, a step may also write as many of the `free` bytes as cause no eviction.
    package func stepLimit(on total: Int64, share: Int64, free: Int64 = 0) -> StepDiskLimit? {
        guard let bytes = step?.bytes(of: total) else {
            // Some file systems report no size.
            guard total > 0 else { return nil }
            let kept = max(freeSpaceTarget(on: total, share: share), hardLimit(on: total, share: share).freeBytesMin)
            return StepDiskLimit(
                bytes: max(Self.stepShare.bytes(of: share), free - kept),
                isReducedByFullDisk: share < Self.usableShareMin.bytes(of: total)
            )
        }
        return bytes > 0 ? StepDiskLimit(bytes: bytes) : nil
    }

    // MARK: Hard limit

    /// The free space that is required before a step starts, regardless of the policies.
    private static let hardFreeSpace = DiskSpace.percent(10)
    /// The cap on `hardFreeSpace`.
    ///
    /// It is above the low-disk watermark, below which steps are scheduled on other nodes.
    private static let hardFreeBytesMax: Int64 = 2 << 30
    /// The required free space is at most what other programs leave, divided by this, so they cannot evict the whole
    /// cache.
    ///
    /// With a larger divisor, more nodes would count as low on disk although they could free space.
    private static let hardFreeDivisor: Int64 = 3

    /// Returns the hard limit on a disk of `total` bytes, of which other programs leave `share`.
    package func hardLimit(on total: Int64, share: Int64) -> DiskHardLimit {
        DiskHardLimit(
            bytesMax: maximum.map { $0.bytes(of: total) }.flatMap { $0 > 0 ? $0 : nil },
            freeBytesMin: min(
                Self.hardFreeSpace.bytes(of: total), Self.hardFreeBytesMax, max(0, share) / Self.hardFreeDivisor),
            reservedBytes: reservedBytes(of: total))
    }
}

/// The disk limits that must hold before work starts.
package struct DiskHardLimit: Sendable, Hashable {
    /// The maximum size of everything that the node stores; nil means no limit.
    package var bytesMax: Int64?
    package var freeBytesMin: Int64
    /// The space that stays reserved for the cache even if other programs fill the disk.
    package var reservedBytes: Int64 = 0

    /// Whether work that needs `space` bytes may start, given `free` bytes on disk and `total` bytes used by the node.
    package func admits(_ space: Int64, total: Int64, free: Int64) -> Bool {
        guard free - space >= freeBytesMin else { return false }
        return bytesMax.map { total + space <= $0 } ?? true
    }

    /// Garbage collection frees an extra `bytesMax` divided by this, so that the next step need not wait for another
    /// run.
    private static let headroomDivisor: Int64 = 10
    /// Garbage collection frees an extra `freeBytesMin` divided by this, for the same reason.
    private static let freeHeadroomDivisor: Int64 = 2

    /// Returns a policy that frees `space` bytes by evicting anything above the reserved space.
    package func policy(for space: Int64) -> GCPolicy {
        // At least 1, because 0 means no limit.
        GCPolicy(
            includesAll: true, reservedBytes: reservedBytes,
            bytesMax: bytesMax.map { max(1, $0 - $0 / Self.headroomDivisor - space) } ?? 0,
            freeBytesMin: freeBytesMin + freeBytesMin / Self.freeHeadroomDivisor + space)
    }
}

extension GCPolicy {
    /// Adapts the policy to a disk of which other programs leave `share` bytes.
    ///
    /// An unreachable free space target would evict the whole cache in vain, so it is lowered to half of `share`. A
    /// target that the operator has not configured is always capped at that half.
    func within(_ share: Int64, isConfigured: Bool) -> GCPolicy {
        guard freeBytesMin > (isConfigured ? share : share / 2) else { return self }
        var policy = self
        policy.freeBytesMin = max(1, share / 2)
        return policy
    }
}

/// An amount of disk space: a number of bytes, or a percentage of the disk.
package enum DiskSpace: Sendable, Hashable {
    case bytes(Int64)
    case percent(Int64)

    /// Returns the amount in bytes on a disk of `total` bytes.
    package func bytes(of total: Int64) -> Int64 {
        switch self {
        case .bytes(let bytes): bytes
        // Dividing first avoids an overflow on very large disks.
        case .percent(let share): total / 100 * share
        }
    }
}
