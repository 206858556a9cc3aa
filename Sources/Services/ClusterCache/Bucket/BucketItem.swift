package import ClusterModel
package import OCI

/// One entry in the index of the cache bucket; only its time of last use ever changes.
package struct BucketItem: Hashable, Sendable {
    /// The raw values are stored.
    package enum Kind: UInt8, Sendable, CaseIterable {
        /// A cache record, by its scoped key or an alias.
        case record = 1
        /// The blob as which a layer was exported.
        case export
        /// A snapshot of a cache mount, by the mount's key.
        case mount
        /// The blobs of a saved image, by its digest.
        case image
        /// The estimates of a step.
        case profile
        /// The packs of a layer or a blob, by its digest.
        case layer, blob
        /// A pack that a reader has found missing or damaged.
        case lostPack
        /// Entries of a replicated map.
        case mapEntries
        /// The directory of an index table.
        case table
        /// A record of the build history.
        case build
    }

    package struct Key: Hashable, Sendable {
        package let kind: Kind
        package let name: Digest

        package init(_ kind: Kind, _ name: Digest) {
            self.kind = kind
            self.name = name
        }

        /// The start of the names of the kind `build`, which is stored as `export`.
        package static let buildPrefix = Array("pb-build".utf8)

        /// Creates a key of the kind `build`.
        package init(build text: String) {
            let hash = Digest.of(text.utf8)
            self.init(.build, Digest(bytes: Self.buildPrefix + hash.bytes.dropFirst(Self.buildPrefix.count)) ?? hash)
        }
    }

    /// Who may read an item; each value has an encryption key of its own.
    package struct Access: Hashable, Sendable {
        /// The raw values are stored.
        package enum Level: UInt8, Sendable { case shared, privateSources, secret }

        package let scope: CacheScope
        package let level: Level

        package init(_ scope: CacheScope, _ level: Level) {
            self.scope = scope
            self.level = level
        }

        package init(_ scope: CacheScope, mark: AccessMark) {
            self.init(scope, mark.isSecret ? .secret : mark.sources.isEmpty ? .shared : .privateSources)
        }

        /// Whether everybody who may read `other` may read this too.
        package func isImplied(by other: Access) -> Bool {
            scope.contains(other.scope) && level.rawValue <= other.level.rawValue
        }
    }

    package struct ID: Hashable, Sendable {
        let key: Key
        let version: Digest
        let access: Access
    }

    package var key: Key
    /// Distinguishes the items of one key, such as the results of two writers.
    package var version: Digest
    package var access: Access
    /// Only the service that owns the kind reads it.
    package var value: [UInt8]
    /// The layers or blobs without which the item is useless.
    package var contents: [Key] = []
    /// Unix times in seconds.
    package var created: Int64
    package var lastUsed: Int64

    /// The default version is the digest of the value.
    package init(_ key: Key, version: Digest? = nil, access: Access, value: [UInt8] = [], at time: Int64) {
        self.key = key
        self.version = version ?? Digest.of(value)
        self.access = access
        self.value = value
        created = time
        lastUsed = time
    }

    package var id: ID { ID(key: key, version: version, access: access) }
}
