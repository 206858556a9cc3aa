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
        /// Its writes to cache mounts; empty for a run that a remote cache mentions.
        package var mountWrites: [MountWrite] = []

        package init(key: CacheKey, generation: Int64 = 0, id: Int64) {
            self.key = key
            self.generation = generation
            self.id = id
        }
    }

    /// Who made a result, in the terms of `ResultRevocation`; all values are hashes, except the Unix second.
    enum Origin: Hashable, Sendable {
        case step(build: UInt64, identity: UInt64, second: UInt64)
        /// Stands for steps of any build at any time.
        case anyStep
        case scope(UInt64)
    }

    /// One run per key, in ascending order of keys.
    package private(set) var runs: [Run] = []
    /// The secrets and private sources that the result derives from in ways that its cache key does not cover.
    ///
    /// The sources of its graph are not among them: a client must read those to derive the key.
    package private(set) var accessMark = AccessMark()
    /// Whether one of the steps continued after a call that needs root had failed, so that root would give other files.
    package var lacksRoot: Bool = false
    /// For each origin, the generation of the newest revocation that preceded its first step.
    private(set) var originGenerations: [Origin: Int64] = [:]
    /// The entries by which version 0.2.0 noted writes to cache mounts, with their generations; only it can read them.
    var formerMountEntries: [CacheKey: Int64] = [:]

    /// The lineage of a result that no step made, such as an image.
    package init() {}

    /// Keeps the oldest generation among several runs of one key, so that an invalidation of any of them applies.
    package init(_ runs: [Run]) { replaceRuns(with: runs) }

    /// All runs and facts of the given lineages.
    package init(merging parts: [Lineage]) {
        let parts = parts.filter { !$0.isEmpty }
        self = parts.first ?? Lineage()
        guard parts.count > 1 else { return }
        replaceRuns(with: parts.flatMap(\.runs))
        for part in parts.dropFirst() {
            add(part.accessMark)
            if part.lacksRoot { lacksRoot = true }
            originGenerations.merge(part.originGenerations, uniquingKeysWith: min)
            formerMountEntries.merge(part.formerMountEntries, uniquingKeysWith: min)
        }
    }

    package var isEmpty: Bool {
        runs.isEmpty && accessMark == AccessMark() && !lacksRoot && originGenerations.isEmpty
            && formerMountEntries.isEmpty
    }

    /// Replaces the runs as `init(_:)` does, and keeps the other facts.
    package mutating func replaceRuns(with new: [Run]) {
        runs = []
        // A remote cache mentions a run without its writes.
        for run in new.sorted(by: {
            ($0.key, $0.generation, $0.id, $1.mountWrites.count) < ($1.key, $1.generation, $1.id, $0.mountWrites.count)
        }) where run.key != runs.last?.key {
            runs.append(run)
        }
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

    /// Whether the result was made with a secret or an SSH agent, or derives from one that was.
    package var isSecret: Bool { accessMark.isSecret }

    package mutating func markSecret() { add(.secret) }

    package mutating func add(_ access: AccessMark) { if !accessMark.covers(access) { accessMark.formUnion(access) } }

    /// Adds an origin; if it is already there, the older generation stays.
    mutating func add(_ origin: Origin, generation: Int64) {
        originGenerations[origin] = min(generation, originGenerations[origin] ?? generation)
    }

    /// Whether version 0.2.0 ran one of the steps with a cache mount, so that the run does not name its writes.
    package var hasUnnamedMountWrites: Bool { !formerMountEntries.isEmpty }

    /// Returns a key that no step has, for a claim or an invalidation.
    package static func marker(_ kind: String, _ value: String = "") -> CacheKey {
        var hasher = DigestHasher()
        hasher.update(Array("marker \(kind) \(value)".utf8))
        return CacheKey(hasher.finish())
    }
}
