package import Authorization
package import ClusterModel
internal import GoFormats
package import Interfaces
internal import OCI

/// The limits on saves.
///
/// Each node checks them against its own table, so concurrent saves at different nodes may exceed them.
extension SavedImageTable {
    /// The most live entries; every node has them in memory.
    package static let imagesMax = 10_000
    /// The most blobs of one image, whose entry must fit into one message.
    package static let blobsPerImageMax = 2_048
    /// The most blobs of all live entries, with repetitions; each takes about 200 bytes of memory.
    static let referencesMax = 500_000
    /// The smallest share of these limits that a scope with a quota gets.
    static let shareMin = 0.01
    /// The seconds after its save during which an image is not evicted, because a pipeline may still pull its digest.
    static let evictionAgeMin: Int64 = 3_600

    /// Returns the size of the distinct blobs of all images.
    package func bytes(at now: Int64) -> Int64 {
        var usage = Usage(scope: .root, limit: .max)
        for entry in entries where entry.isLive(at: now) { usage.count(entry.image, 1) }
        return usage.bytes
    }

    /// Returns the size of the distinct blobs of a node's images and a further one.
    package func bytes(with image: SavedImage, heldBy node: PeerID, at now: Int64) -> Int64 {
        var usage = Usage(scope: .root, limit: .max)
        usage.count(image, 1)
        for entry in entries where entry.isLive(at: now) && entry.image.holders.contains(node) {
            usage.count(entry.image, 1)
        }
        return usage.bytes
    }

    /// Returns the tombstones that make room for images of one scope.
    ///
    /// Only images of that scope are evicted, only if they have lost their tag, and the oldest first. A scope
    /// with a quota gets the same share of the other limits, because further tags of an image cost no bytes. The
    /// images of untrusted scopes do not count against trusted ones, except toward the cluster's quota.
    ///
    /// - Throws: `SavedImageLimitError` if that is not enough.
    package func evictions(
        toSave images: [SavedImage], quota: Int64, _ policies: ScopePolicies, at now: Int64
    ) throws(SavedImageLimitError) -> [SavedImageEntry] {
        guard let scope = images.first?.scope else { return [] }
        let owners = Set(entries.map(\.image.scope) + [scope]).map(policies.owner)
        let limits = policies.limits(of: scope, \.savedImageQuota, within: quota).sorted { $0.key.scope > $1.key.scope }
        var usages = limits.map { owner, limit in
            let share = min(1, max(Self.shareMin, Double(limit) / Double(max(1, quota))))
            return Usage(
                scope: owner.scope, limit: limit, share: owner == .root ? 1 : share,
                members: Set(owners.filter(owner.contains).map(\.scope)))
        }
        // A team that has used up its quota must gain nothing by narrowing its scope to an untrusted name.
        for (limited, policy) in policies.applying(to: scope) where policies.isUntrusted(scope) {
            if let limit = policy.savedImageQuota { usages.append(Usage(scope: limited, limit: limit)) }
        }
        usages.append(Usage(scope: .root, limit: quota))
        func tally(_ image: SavedImage, _ change: Int) {
            for index in usages.indices { usages[index].count(image, change) }
        }
        func error(_ error: SavedImageLimitError, of usage: Usage) -> SavedImageLimitError {
            let isOfOthers = usage.members != nil && policies.isUntrusted(scope) && !policies.isUntrusted(usage.scope)
            return isOfOthers ? .untrusted(usage.scope, limit: usage.limit) : error
        }
        let keys = Set(images.map(SavedImageEntry.Key.init))
        let others = live(at: now).filter { !keys.contains($0.entry.key) }
        for image in images + others.map(\.image) { tally(image, 1) }

        var evictable = others.filter { entry, image in
            guard image.scope == scope, let tag = entry.image.tag, image.created + Self.evictionAgeMin <= now else {
                return false
            }
            return image.tag == nil || images.contains { $0.repository == image.repository && $0.tag == tag }
        }
        var tombstones: [SavedImageEntry] = []
        while true {
            let full = usages.first { $0.bytes > $0.limit }
            guard let exceeded = full ?? usages.first(where: \.hasTooManyImages) else { break }
            guard let (entry, image) = evictable.popLast() else {
                throw full.map { error(.quota($0.scope, limit: $0.limit, excess: $0.bytes - $0.limit), of: $0) }
                    ?? error(.images(exceeded.scope), of: exceeded)
            }
            tally(image, -1)
            tombstones.append(entry.removed)
        }
        // The rest is a reserve for concurrent saves, without which tables could not converge.
        for usage in usages {
            let stored = entries.count { usage.contains($0.image) }
            guard usage.allows(stored + images.count, of: Self.entriesMax * 3 / 4) else {
                throw error(.entries(usage.scope), of: usage)
            }
        }
        return tombstones
    }

    /// The images and distinct blobs of a scope and its descendants.
    private struct Usage {
        let scope: CacheScope
        let limit: Int64
        private(set) var bytes: Int64 = 0
        /// The scopes whose images count; nil for `scope` and all its descendants.
        let members: Set<CacheScope>?
        private let share: Double
        private var images = 0
        private var blobs = 0
        private var references: [Digest: Int] = [:]

        init(scope: CacheScope, limit: Int64, share: Double = 1, members: Set<CacheScope>? = nil) {
            (self.scope, self.limit, self.share, self.members) = (scope, limit, share, members)
        }

        func contains(_ image: SavedImage) -> Bool { members?.contains(image.scope) ?? scope.contains(image.scope) }

        var hasTooManyImages: Bool { !allows(images, of: imagesMax) || !allows(blobs, of: referencesMax) }

        func allows(_ count: Int, of total: Int) -> Bool { count <= Int((share * Double(total)).rounded()) }

        mutating func count(_ image: SavedImage, _ change: Int) {
            guard contains(image) else { return }
            images += change
            blobs += change * image.blobs.count
            for blob in image.blobs {
                let before = references[blob.digest] ?? 0
                references[blob.digest] = before + change
                if before == 0 || before + change == 0 { bytes &+= Int64(change) * blob.size }
            }
        }
    }
}

/// The limit that refuses a save.
package enum SavedImageLimitError: Error, Hashable, CustomStringConvertible {
    case quota(CacheScope, limit: Int64, excess: Int64)
    case images(CacheScope)
    case entries(CacheScope)
    /// The untrusted scopes below a trusted one have reached their common limit of bytes or images.
    case untrusted(CacheScope, limit: Int64)

    package var description: String {
        switch self {
        case .quota(let scope, let limit, let excess):
            "cannot save the image: it would exceed the quota of \(ByteSize.formatExact(limit)) for saved images"
                + (scope.isRoot ? "" : " of scope \(scope)")
                + " by \((excess + 1_023) / 1_024) KiB; remove images with "
                + "`peerbuild image rm`, or raise \(scope.isRoot ? "--saved-image-quota" : "its saved-image-quota")"
        case .untrusted(let scope, let limit):
            "cannot save the image: it would exceed the quota of \(ByteSize.formatExact(limit)) for saved images of "
                + "\(DiskOwner(scope, isUntrusted: true)), or their number; remove images with `peerbuild image rm`, "
                + "or have an administrator raise saved-image-quota"
        case .images(let scope) where !scope.isRoot:
            "cannot save the image: scope \(scope) has too many saved images; remove some with `peerbuild image rm`, "
                + "or raise its saved-image-quota"
        case .entries(let scope) where !scope.isRoot:
            "cannot save the image: scope \(scope) has saved too many within their time to live; wait until some "
                + "expire, or raise its saved-image-quota"
        case .images:
            "cannot save the image: the cluster has too many saved images; remove some with `peerbuild image rm`"
        case .entries:
            "cannot save the image: too many were saved within their time to live; wait until some expire, and "
                + "lower --saved-image-ttl"
        }
    }
}
