package import Authorization
package import ClusterModel
internal import GoFormats
package import Interfaces
internal import OCI

/// The limits on saves.
///
/// Each node checks them against its own table, so concurrent saves at different nodes may exceed them.
extension SavedImageTable {
    /// The most blobs of one image, whose entry must fit into one message.
    package static let blobsPerImageMax = 2_048
    /// The most blobs of all live entries, with repetitions; each takes about 200 bytes of memory.
    static let referencesMax = StateLimit.savedImageBlobs.capacity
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
        for held in [image] + images(heldBy: node, at: now) { usage.count(held, 1) }
        return usage.bytes
    }

    /// Returns the tombstones that make room for images of one scope.
    ///
    /// They come from the team that uses the most, or else from the scope's own or from untrusted ones; an untrusted scope evicts only those
    /// of its team's untrusted scopes. Images whose tag has moved go first. Then the oldest go, but only in scopes with
    /// `evict-saved-images`, and the newest image of a trusted scope's repository stays. A scope
    /// with a quota gets the same share of the other limits, because further tags of an image cost no bytes. The
    /// images of untrusted scopes do not count against trusted ones, except toward the cluster's quota.
    ///
    /// - Throws: `SavedImageLimitError` if that is not enough.
    package func evictions(
        toSave images: [SavedImage], quota: Int64, _ policies: ScopePolicies, at now: Int64
    ) throws(SavedImageLimitError) -> [SavedImageEntry] {
        guard let scope = images.first?.scope else { return [] }
        let counts = countsByScope
        let owners = Dictionary(uniqueKeysWithValues: Set(counts.keys + [scope]).map { ($0, policies.owner(of: $0)) })
        var usages = Self.shares(of: scope, among: owners.values, quota: quota, policies)
        // A team that has used up its quota must gain nothing by narrowing its scope to an untrusted name.
        for (limited, policy) in policies.applying(to: scope) where policies.isUntrusted(scope) {
            if let limit = policy.savedImageQuota { usages.append(Usage(scope: limited, limit: limit)) }
        }
        usages.append(Usage(scope: .root, limit: quota))
        func tally(_ image: SavedImage, _ change: Int) {
            for index in usages.indices { usages[index].count(image, change, of: owners[image.scope]?.team ?? .root) }
        }
        func error(_ error: SavedImageLimitError, of usage: Usage) -> SavedImageLimitError {
            let isOfOthers = usage.members != nil && policies.isUntrusted(scope) && !policies.isUntrusted(usage.scope)
            return isOfOthers ? .untrusted(usage.scope, limit: usage.limit) : error
        }
        let keys = Set(images.map(SavedImageEntry.Key.init))
        let others = live(at: now).filter { !keys.contains($0.entry.key) }
        for image in images + others.map(\.image) { tally(image, 1) }

        var evictable = Self.evictionOrder(of: others, toSave: images, policies, at: now)
        var tombstones: [SavedImageEntry] = []
        let own = policies.owner(of: scope).team
        while true {
            let full = usages.first { $0.bytes > $0.limit }
            guard let exceeded = full ?? usages.first(where: \.hasTooManyBlobs) else { break }
            let share = { (team: DiskOwner) in exceeded.share(of: team, inBytes: full != nil) }
            let takesFromOthers = !own.isUntrusted || exceeded.scope.isRoot && exceeded.members == nil
            let teams = evictable.filter { team, images in
                (team == own || takesFromOthers && share(team) > share(own) || team.isUntrusted && !own.isUntrusted)
                    && images.contains { exceeded.contains($0.image.scope) }
            }
            guard let team = teams.keys.max(by: { (share($0), $0.scope) < (share($1), $1.scope) }),
                let index = evictable[team]?.lastIndex(where: { exceeded.contains($0.image.scope) }),
                let (entry, image) = evictable[team]?.remove(at: index)
            else {
                throw full.map { error(.quota($0.scope, limit: $0.limit, excess: $0.bytes - $0.limit), of: $0) }
                    ?? error(.images(exceeded.scope), of: exceeded)
            }
            tally(image, -1)
            // An untrusted scope leaves that removal to the next trusted save.
            if team == own || !own.isUntrusted { tombstones.append(entry.removed) }
        }
        // The rest is a reserve for concurrent saves, without which tables could not converge.
        for usage in usages {
            let stored = counts.reduce(0) { $0 + (usage.contains($1.key) ? $1.value : 0) }
            guard usage.allows(stored + images.count, of: StateLimit.savedImages.capacity) else {
                throw error(.entries(usage.scope), of: usage)
            }
        }
        return tombstones
    }

    /// Returns the limits of a scope and of its ancestors, the nearest first, without any images.
    private static func shares(
        of scope: CacheScope, among owners: some Sequence<DiskOwner>, quota: Int64, _ policies: ScopePolicies
    ) -> [Usage] {
        policies.limits(of: scope, \.savedImageQuota, within: quota).sorted { $0.key.scope > $1.key.scope }.map {
            owner, limit in
            let share = min(1, max(shareMin, Double(limit) / Double(max(1, quota))))
            return Usage(
                scope: owner.scope, limit: limit, share: owner == .root ? 1 : share,
                members: Set(owners.filter(owner.contains).map(\.scope)))
        }
    }

    /// Returns the seconds for which a scope's new image is kept: `ttl`, or less if the table or its share is filling up.
    ///
    /// An eviction frees no entry, because its tombstone lasts. So in the last quarter of a share, new images expire earlier:
    /// each eighth of that quarter halves their time, down to an hour. For the whole table, that applies only to the teams
    /// with at least an equal part of it.
    package func lifetime(
        in scope: CacheScope, ttl: Int64, quota: Int64, _ policies: ScopePolicies,
        capacity: Int = StateLimit.savedImages.capacity
    ) -> Int64 {
        let counts = countsByScope.map { (owner: policies.owner(of: $0), count: $1) }
        let teams = Dictionary(counts.map { ($0.team, $1) }, uniquingKeysWith: +)
        var fills = Self.shares(of: scope, among: counts.map(\.owner), quota: quota, policies)
            .filter { $0.part(of: capacity) < capacity }.map { share in
                (counts.reduce(0) { $0 + (share.contains($1.owner.scope) ? $1.count : 0) }, share.part(of: capacity))
            }
        if teams[policies.owner(of: scope).team, default: 0] * teams.count >= count { fills.append((count, capacity)) }
        return fills.reduce(ttl) { shortest, fill in
            let (reserve, free) = (max(1, fill.1 / 4), fill.1 - fill.0)
            guard free < reserve else { return shortest }
            return min(shortest, max(Self.evictionAgeMin, ttl >> (1 + 8 * (reserve - free) / reserve)))
        }
    }

    /// Returns the images that a save may evict, by team, with the first to go last; `others` are sorted newest first.
    private static func evictionOrder(
        of others: [Resolved], toSave images: [SavedImage], _ policies: ScopePolicies, at now: Int64
    ) -> [DiskOwner: [Resolved]] {
        func isReplaced(_ image: SavedImage) -> Bool {
            image.tag == nil
                || images.contains { ($0.scope, $0.repository, $0.tag) == (image.scope, image.repository, image.tag) }
        }
        var repositories = Set(images.map { "\($0.scope) \($0.repository)" })
        let old = others.filter { _, image in
            let isNewest = repositories.insert("\(image.scope) \(image.repository)").inserted
            return image.created + evictionAgeMin <= now && (!isNewest || policies.isUntrusted(image.scope))
        }
        // One that was saved without a tag is pulled by its digest, and so counts like a tagged one.
        let (replaced, rest) = (
            old.filter { $0.entry.image.tag != nil && isReplaced($0.image) },
            old.filter { $0.entry.image.tag == nil || !isReplaced($0.image) }
        )
        let scopes: Set<CacheScope> = Set(rest.map(\.image.scope)).filter {
            policies.applying(to: $0).contains(where: \.policy.evictsSavedImages)
        }
        return Dictionary(grouping: rest.filter { scopes.contains($0.image.scope) } + replaced) {
            policies.owner(of: $0.image.scope).team
        }
    }

    /// The images and distinct blobs of a scope and its descendants.
    private struct Usage {
        let scope: CacheScope
        let limit: Int64
        private(set) var bytes: Int64 = 0
        /// The scopes whose images count; nil for `scope` and all its descendants.
        let members: Set<CacheScope>?
        private let fraction: Double
        /// The bytes and blobs of each team's images, with repetitions.
        private var teams: [DiskOwner: SIMD2<Int64>] = [:]
        private var blobs = 0
        private var references: [Digest: Int] = [:]

        init(scope: CacheScope, limit: Int64, share: Double = 1, members: Set<CacheScope>? = nil) {
            self.scope = scope
            self.limit = limit
            fraction = share
            self.members = members
        }

        func contains(_ other: CacheScope) -> Bool { members?.contains(other) ?? scope.contains(other) }

        var hasTooManyBlobs: Bool { !allows(blobs, of: referencesMax) }

        func share(of team: DiskOwner, inBytes: Bool) -> Int64 { teams[team]?[inBytes ? 0 : 1] ?? 0 }

        func allows(_ count: Int, of total: Int) -> Bool { count <= part(of: total) }

        func part(of total: Int) -> Int { Int((fraction * Double(total)).rounded()) }

        mutating func count(_ image: SavedImage, _ change: Int, of team: DiskOwner = .root) {
            guard contains(image.scope) else { return }
            teams[team, default: .zero] &+=
                Int64(change) &* SIMD2(image.blobs.reduce(0) { $0 &+ $1.size }, Int64(image.blobs.count))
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
                + " by \((excess + 1_023) / 1_024) KiB; remove images with `peerbuild image rm`, or raise "
                + "\(scope.isRoot ? "--saved-image-quota" : "its saved-image-quota"). A save removes tagged images only "
                + "with evict-saved-images, and never those of the last hour or the newest of a repository"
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
