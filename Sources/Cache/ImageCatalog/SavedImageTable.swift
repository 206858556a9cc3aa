package import Authorization
package import ClusterModel
package import Interfaces
package import OCI

/// A node's replica of the index of saved images: a last-writer-wins map.
///
/// Merging is commutative and idempotent. A tag belongs to its newest entry, and to no image if that one has expired or
/// was removed. Older entries of the tag remain as untagged images. `now` is always a Unix time in seconds.
package struct SavedImageTable: Sendable {
    /// The most entries, with tombstones; every node has them in memory.
    package static let entriesMax = StateLimit.savedImages.capacity / 3 * 4

    private var repositories: [String: [SavedImageEntry.Key: SavedImageEntry]] = [:]
    package private(set) var count = 0

    package init() {}

    /// All entries, in no particular order.
    package var entries: [SavedImageEntry] { repositories.values.flatMap(\.values) }

    /// The number of entries of each scope.
    var countsByScope: [CacheScope: Int] {
        repositories.values.reduce(into: [:]) { counts, entries in
            for key in entries.keys { counts[key.scope, default: 0] += 1 }
        }
    }

    package subscript(key: SavedImageEntry.Key) -> SavedImageEntry? { repositories[key.repository]?[key] }

    // MARK: Changes

    /// Keeps the entries that are newer than this table's, and returns them.
    @discardableResult
    package mutating func merge(_ entries: [SavedImageEntry]) -> [SavedImageEntry] {
        entries.filter { entry in
            let known = self[entry.key]
            guard known.map(entry.supersedes) ?? (count < Self.entriesMax) else { return false }
            repositories[entry.image.repository, default: [:]][entry.key] = entry
            if known == nil { count += 1 }
            return true
        }
    }

    package mutating func remove(_ entries: [SavedImageEntry]) {
        for key in entries.map(\.key) where repositories[key.repository]?.removeValue(forKey: key) != nil {
            count -= 1
            if repositories[key.repository]?.isEmpty == true { repositories[key.repository] = nil }
        }
    }

    /// Returns the expired entries that may be removed.
    ///
    /// An entry stays while an older one of its tag does, because that one would otherwise get the tag back.
    package func expired(at now: Int64) -> [SavedImageEntry] {
        var expired: [SavedImageEntry] = []
        for entries in repositories.values where entries.values.contains(where: { $0.image.expires <= now }) {
            var lasting: Set<Tag> = []
            for entry in entries.values.sorted(by: { $1.supersedes($0) }) {
                let tag = Tag(entry.image)
                if now < entry.image.expires {
                    if let tag { lasting.insert(tag) }
                } else if tag.map(lasting.contains) != true {
                    expired.append(entry)
                }
            }
        }
        return expired
    }

    /// Returns the entry for a save, which wins over all that this table has for the name, whatever the clock says.
    package func entry(saving image: SavedImage, by writer: PeerID, atMilliseconds time: Int64) -> SavedImageEntry {
        let earlier = (repositories[image.repository] ?? [:]).values.filter { $0.image.scope == image.scope }
        return SavedImageEntry(image, stamp: max(time, (earlier.map(\.stamp).max() ?? 0) + 1), writer: writer)
    }

    /// Returns the tombstones for images as the queries return them.
    package func tombstones(for images: [SavedImage], at now: Int64) -> [SavedImageEntry] {
        let keys = Set(images.map(SavedImageEntry.Key.init))
        return Set(images.map(\.repository)).sorted().flatMap { live(in: $0, at: now) }
            .filter { keys.contains(SavedImageEntry.Key($0.image)) }.map(\.entry.removed)
    }

    /// Returns the versions that keep an image, under all its tags, for `lifetime` seconds from now.
    ///
    /// It returns none that gain less than a sixteenth of that, so that most pulls write nothing.
    package func renewals(of image: SavedImage, for lifetime: Int64, at now: Int64) -> [SavedImageEntry] {
        (repositories[image.repository] ?? [:]).values.filter {
            $0.isLive(at: now) && $0.image.scope == image.scope && $0.image.root.digest == image.root.digest
                && now + lifetime - $0.image.expires >= max(1, lifetime / 16)
        }.map { $0.renewed(until: now + lifetime) }
    }

    // MARK: Queries

    /// Returns the images of a repository that a scope may read: those of the nearest scope first, then the newest.
    ///
    /// An image whose tag a nearer scope has too is returned without it, even if the nearer image is hidden: the
    /// reader must not get another image than the one that its parent means by the tag.
    package func images(
        in repository: String, for reader: CacheScope, _ policies: ScopePolicies, at now: Int64
    ) -> [SavedImage] {
        Self.distinct(shared(in: repository, with: reader, policies, at: now).readable)
    }

    /// Like `images`, for those that the reader may use only if it has access to their private images.
    package func restrictedImages(
        in repository: String, for reader: CacheScope, _ policies: ScopePolicies, at now: Int64
    ) -> [SavedImage] {
        Self.distinct(shared(in: repository, with: reader, policies, at: now).restricted)
    }

    private func shared(
        in repository: String, with reader: CacheScope, _ policies: ScopePolicies, at now: Int64
    ) -> (readable: [SavedImage], restricted: [SavedImage]) {
        let all = live(in: repository, at: now).map(\.image)
        var (readable, restricted, tags) = ([SavedImage](), [SavedImage](), Set<String>())
        for scope in reader.readable {
            let seesImages = scope == reader || policies.sharesSavedImages(of: scope)
            let seesSecrets = scope == reader || policies.sharesSecretResults(of: scope)
            for var image in all where image.scope == scope {
                if let tag = image.tag, !tags.insert(tag).inserted { image.tag = nil }
                guard seesImages else { continue }
                if seesSecrets || image.isPublic {
                    readable.append(image)
                } else if !image.isSecret {
                    restricted.append(image)
                }
            }
        }
        return (readable, restricted)
    }

    /// Returns the images of a scope and its descendants, newest first.
    package func images(below scope: CacheScope, at now: Int64) -> [SavedImage] {
        Self.distinct(live(at: now).map(\.image).filter { scope.contains($0.scope) })
    }

    /// Returns the images that were live at `earlier` and have expired by `now`, each with the tag that it had last.
    package func images(expiredSince earlier: Int64, at now: Int64) -> [SavedImage] {
        let affected = repositories.filter {
            $0.value.values.contains { $0.isLive(at: earlier) && !$0.isLive(at: now) }
        }
        return affected.keys.sorted().flatMap { live(in: $0, at: earlier) }.map(\.image).filter { $0.expires <= now }
    }

    /// Returns the live images that a node holds, with the tags under which they were saved.
    package func images(heldBy node: PeerID, at now: Int64) -> [SavedImage] {
        entries.filter { $0.isLive(at: now) && $0.image.holders.contains(node) }.map(\.image)
    }

    /// Returns the blobs that a node must keep.
    package func blobs(heldBy node: PeerID, at now: Int64) -> Set<Digest> {
        Set(images(heldBy: node, at: now).lazy.flatMap(\.blobs).map(\.digest))
    }

    /// An entry, and its image with the tag only if it still has it.
    typealias Resolved = (entry: SavedImageEntry, image: SavedImage)

    /// Returns the live entries, newest first.
    func live(at now: Int64) -> [Resolved] {
        repositories.keys.flatMap { live(in: $0, at: now) }.sorted { $0.entry.supersedes($1.entry) }
    }

    func live(in repository: String, at now: Int64) -> [Resolved] {
        var taken: Set<Tag> = []
        return (repositories[repository] ?? [:]).values.sorted { $0.supersedes($1) }.compactMap { entry in
            var image = entry.image
            if let tag = Tag(image), !taken.insert(tag).inserted { image.tag = nil }
            return entry.isLive(at: now) ? (entry, image) : nil
        }
    }

    private static func distinct(_ images: [SavedImage]) -> [SavedImage] {
        var seen: Set<SavedImageEntry.Key> = []
        return images.filter { seen.insert(SavedImageEntry.Key($0)).inserted }
    }

    /// A tag within one repository.
    private struct Tag: Hashable {
        let scope: CacheScope
        let name: String

        init?(_ image: SavedImage) {
            guard let tag = image.tag else { return nil }
            scope = image.scope
            name = tag
        }
    }
}
