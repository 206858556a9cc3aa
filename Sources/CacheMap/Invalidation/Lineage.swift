package import ClusterModel
internal import OCI

/// The runs of steps that a result derives from: its own run, and those of all inputs that its cache key names by key.
///
/// A cache key names a step, not one of its runs. The lineage lets a build check that its results derive from one run of
/// each step, and lets a node check that none of those runs was invalidated (`InvalidationTable`).
package struct Lineage: Hashable, Sendable {
    /// One execution of a step.
    package struct Run: Hashable, Sendable {
        /// The `id` of a file operation, whose runs are interchangeable: equal inputs give equal files.
        package static let deterministic: Int64 = 0
        /// The `id` of a run that a remote cache mentions without its result.
        package static let remote: Int64 = 1

        package var key: CacheKey
        /// The newest invalidation of the key that preceded the run; 0 if there was none.
        package var generation: Int64
        /// Distinguishes the runs of one key: the end of the run in Unix nanoseconds, which remote caches preserve.
        package var id: Int64

        package init(key: CacheKey, generation: Int64 = 0, id: Int64) {
            self.key = key
            self.generation = generation
            self.id = id
        }
    }

    /// One run per key, in ascending order of keys.
    package private(set) var runs: [Run] = []

    /// The lineage of a result that no step made, such as an image.
    package init() {}

    /// Keeps the oldest generation among several runs of one key, so that an invalidation of any of them applies.
    package init(_ runs: [Run]) {
        for run in runs.sorted(by: { ($0.key, $0.generation, $0.id) < ($1.key, $1.generation, $1.id) })
        where run.key != self.runs.last?.key {
            self.runs.append(run)
        }
    }

    /// All runs of the given lineages.
    package init(merging parts: [Lineage]) {
        let parts = parts.filter { !$0.runs.isEmpty }
        self = parts.count == 1 ? parts[0] : Lineage(parts.flatMap(\.runs))
    }

    /// The run of a key; nil if the result does not derive from that step.
    package subscript(key: CacheKey) -> Run? {
        get {
            let index = position(of: key)
            return index < runs.count && runs[index].key == key ? runs[index] : nil
        }
        set {
            let index = position(of: key)
            if index < runs.count, runs[index].key == key { runs.remove(at: index) }
            if let newValue { runs.insert(newValue, at: index) }
        }
    }

    private func position(of key: CacheKey) -> Int { runs.partitioningIndex { $0.key >= key } }

    /// Whether both name the same run of every step that they have in common.
    package func agrees(with other: Lineage) -> Bool {
        guard runs.count <= other.runs.count else { return other.agrees(with: self) }
        return runs.allSatisfy { run in other[run.key].map { $0.id == run.id } ?? true }
    }

    /// The stored and wire form: key, generation and id of each run, in 48 bytes.
    package var encoded: [UInt8] {
        var writer = ByteWriter(capacity: 48 * runs.count)
        for run in runs {
            writer.append(contentsOf: run.key.digest.bytes)
            writer.append(UInt64(bitPattern: run.generation))
            writer.append(UInt64(bitPattern: run.id))
        }
        return writer.bytes
    }

    /// Reads `encoded`.
    ///
    /// - Throws: `CodecError` if the last run is truncated.
    package init(decoding bytes: [UInt8]) throws(CodecError) {
        var (reader, runs) = (ByteReader(bytes), [Run]())
        while reader.remaining > 0, let digest = Digest(bytes: try reader.read(count: Digest.byteCount)) {
            let generation = Int64(bitPattern: try reader.read(UInt64.self))
            let id = Int64(bitPattern: try reader.read(UInt64.self))
            runs.append(Run(key: CacheKey(digest), generation: generation, id: id))
        }
        self.init(runs)
    }
}

/// Markers: facts about a result that everything derived from it inherits.
///
/// A marker is a run of a key that no step has, so every version of PeerBuild stores and merges it.
extension Lineage {
    private static let secretMarker = marker("secret")

    /// Returns the key of the marker for a fact.
    package static func marker(_ kind: String, _ value: String = "") -> CacheKey {
        var hasher = DigestHasher()
        hasher.update(Array("marker \(kind) \(value)".utf8))
        return CacheKey(hasher.finish())
    }

    /// Adds a marker; if it is already there, the older generation stays.
    package mutating func mark(_ marker: CacheKey, generation: Int64 = 0) {
        let oldest = min(generation, self[marker]?.generation ?? generation)
        self[marker] = Run(key: marker, generation: oldest, id: Run.deterministic)
    }

    /// Whether the result was made with a secret or an SSH agent, or derives from one that was.
    package var isSecret: Bool { self[Self.secretMarker] != nil || !markers(Self.unmarkedMountTag).isEmpty }

    package mutating func markSecret() { mark(Self.secretMarker) }

    /// The secrets and private sources that the result derives from in ways that its cache key does not cover.
    ///
    /// The sources of its graph are not among them: a client must read those to derive the key.
    package var accessMark: AccessMark {
        let sources = markers(Self.sourceTag).map { SourceID(high: $0.key.word(1), low: $0.key.word(2)) }
        return AccessMark(isSecret: isSecret, sources: Set(sources))
    }

    package mutating func add(_ access: AccessMark) {
        if access.isSecret { markSecret() }
        for source in access.sources { mark(CacheKey(words: [Self.sourceTag, source.high, source.low])) }
    }

    /// Returns the markers whose keys start with a word.
    private func markers(_ tag: UInt64) -> ArraySlice<Run> {
        runs[position(of: CacheKey(words: [tag]))...].prefix { $0.key.word(0) == tag }
    }

    /// The first word of the markers of private sources.
    private static let sourceTag = marker("private source").word(0)
    /// The first word of the markers of cache mounts.
    private static let cacheMountTag = marker("cache mount with access marks").word(0)
    /// The same for the records of nodes that did not track private sources, whose mounts may have contained any.
    private static let unmarkedMountTag = marker("cache mount").word(0)

    /// Returns the key of the marker of the steps that write to a cache mount in a scope.
    ///
    /// Its invalidation makes these steps and their dependants run again, when the mount has lost their writes.
    package static func marker(ofCacheMount id: String, in scope: CacheScope) -> CacheKey {
        let hash = marker("cache mount", "\(scope.path)\0\(id)")
        return CacheKey(words: [cacheMountTag, hash.word(1), hash.word(2), hash.word(3)])
    }

    /// Returns the key of the marker of one run that wrote to a cache mount on a node, and ended at a Unix nanosecond.
    ///
    /// `mount` is the marker of the mount. The key keeps the node and the time, so that a dependant can tell that the
    /// writes may be lost.
    package static func marker(ofWriteTo mount: CacheKey, on node: PeerID, endedAt time: Int64) -> CacheKey {
        CacheKey(words: [cacheMountTag, mount.word(1), node.rawValue, UInt64(clamping: time) / 1_000_000 + 1])
    }

    /// Returns the steps that wrote to the cache mount with a marker: the marker of each, and the node that ran it.
    package func writers(to mount: CacheKey) -> [(marker: Run, node: PeerID)] {
        cacheMountMarkers.filter { $0.key != mount && $0.key.word(1) == mount.word(1) }
            .map { ($0, PeerID(rawValue: $0.key.word(2))) }
    }

    /// For each step that wrote to a cache mount: the mount's marker, the node, and the end of the run by its clock.
    package var cacheMountWrites: [(mount: CacheKey, node: PeerID, time: Int64)] {
        // A mount's own marker ends with a hash, and so do those of writers in records without times.
        func hasTime(_ marker: Run) -> Bool { marker.key.word(3) < 1 << 43 }
        return cacheMountMarkers.filter { !hasTime($0) }.flatMap { mount in
            writers(to: mount.key).map { (mount.key, $1, hasTime($0) ? Int64($0.key.word(3)) * 1_000_000 : 1) }
        }
    }

    /// The markers of the cache mounts that the result's steps wrote to, and of those steps.
    package var cacheMountMarkers: [Run] { Array(markers(Self.cacheMountTag)) }
}
