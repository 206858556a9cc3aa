package import ClusterModel
internal import OCI

/// A rule that invalidates the selected results and all that derive from them (`peerbuild cache revoke`).
///
/// Rules are never dropped, because cache mounts and saved images are not swept. A rule is evaluated against the
/// markers that `Lineage.markOrigin` adds, whose keys consist of four 64-bit words:
///
/// | Key | Word 1 | Word 2 | Word 3 | Word 4 |
/// | --- | --- | --- | --- | --- |
/// | origin marker | `originTag` | hash of the build | hash of the identity | Unix second |
/// | marker of any origin | `originTag` | 0 | 0 | 0 |
/// | scope marker | `scopeTag` | hash of the scope | 0 | 0 |
///
/// A marker's generation is that of the newest revocation that preceded its step. A rule applies only to older markers,
/// so the replacement of a revoked result is valid whatever the clocks say.
package struct ResultRevocation: Hashable, ReplicatedEntry {
    /// A `ResultSelection` in the terms of markers.
    package struct Key: Hashable, Sendable {
        /// Hashes; 0 selects all.
        let producer: UInt64
        let scope: UInt64
        let since: UInt32
        let before: UInt32
    }

    /// The first word of a rule in the table of invalidations, where root directories once kept them.
    private static let formerRuleTag: UInt64 = 0x7062_2D72_756C_6531
    fileprivate static let originTag: UInt64 = 0x7062_2D6F_7269_6731
    fileprivate static let scopeTag: UInt64 = 0x7062_2D73_636F_7031
    fileprivate static let anyOrigin = CacheKey(words: [originTag])
    private static let second: Int64 = 1_000_000_000

    package let key: Key
    package let generation: Int64

    package init(_ selection: ResultSelection, generation: Int64) {
        self.generation = generation
        key = Key(
            producer: selection.producer.map(Self.hash) ?? 0,
            scope: selection.scope.isRoot ? 0 : Self.hash(selection.scope), since: selection.since,
            before: selection.before)
    }

    /// Reads a row of `RecordStore.formerInvalidations`; nil for the invalidation of a step's key.
    package init?(former entry: Invalidation) {
        guard entry.holder == nil, entry.key.word(0) == Self.formerRuleTag else { return nil }
        let period = entry.key.word(3)
        generation = entry.generation
        key = Key(
            producer: entry.key.word(1), scope: entry.key.word(2), since: UInt32(period >> 32),
            before: UInt32(truncatingIfNeeded: period))
    }

    package init(decoding bytes: [UInt8]) throws {
        var reader = ByteReader(bytes)
        key = Key(
            producer: try reader.read(), scope: try reader.read(), since: try reader.read(), before: try reader.read())
        generation = Int64(bitPattern: try reader.read(UInt64.self))
        try reader.finish()
    }

    package var encoded: [UInt8] {
        var writer = ByteWriter()
        for hash in [key.producer, key.scope] { writer.append(hash) }
        for second in [key.since, key.before] { writer.append(second) }
        writer.append(UInt64(bitPattern: generation))
        return writer.bytes
    }

    package func supersedes(_ other: Self) -> Bool { generation > other.generation }

    /// Whether a result of this lineage is selected, or derives from one that is.
    package func covers(_ lineage: Lineage) -> Bool {
        let (producer, scope) = (key.producer, key.scope)
        guard scope == 0 || lineage[Self.marker(ofScope: scope)]?.generation ?? .max < generation else { return false }
        return lineage.runs.contains { run in
            guard run.id == Lineage.Run.deterministic else {
                // Results that were stored without markers have no origins, but their runs have times.
                return producer == 0 && scope == 0 && run.id > Lineage.Run.remote && run.id < generation
                    && includes(second: UInt64(run.id / Self.second))
            }
            guard run.key.word(0) == Self.originTag, run.generation < generation else { return false }
            return run.key == Self.anyOrigin
                || includes(second: run.key.word(3))
                    && (producer == 0 || producer == run.key.word(1) || producer == run.key.word(2))
        }
    }

    /// Whether builds in `reader` can have used the selected results.
    func affects(_ reader: CacheScope) -> Bool {
        key.scope == 0 || reader.readable.contains { Self.hash($0) == key.scope }
    }

    /// The Unix time in nanoseconds before which all selected results were made.
    var end: Int64 { min(generation, Int64(key.before) * Self.second) }

    private func includes(second: UInt64) -> Bool { second >= key.since && second < key.before }

    fileprivate static func marker(ofScope hash: UInt64) -> CacheKey { CacheKey(words: [scopeTag, hash]) }

    fileprivate static func hash(_ scope: CacheScope) -> UInt64 { Lineage.marker("scope", scope.path).word(0) }

    fileprivate static func hash(_ producer: ResultSelection.Producer) -> UInt64 {
        switch producer {
        case .build(let reference): Lineage.marker("build", reference).word(0)
        case .identity(let name): Lineage.marker("identity", name).word(0)
        }
    }
}

extension Lineage {
    /// The most origin markers of a saved image, 24 KiB, of which every node has a copy.
    package static let originsMax = 512

    /// The markers by which revocations select a result, as a saved image keeps them.
    ///
    /// More than `originsMax` origins become one that matches every producer and time.
    package var origins: Lineage {
        let origins = runs.filter { $0.key.word(0) == ResultRevocation.originTag }
        var kept = Lineage(runs.filter { $0.key.word(0) == ResultRevocation.scopeTag })
        guard origins.count > Self.originsMax else { return Lineage(kept.runs + origins) }
        kept.mark(ResultRevocation.anyOrigin, generation: origins.map(\.generation).min() ?? 0)
        return kept
    }

    /// Records that `build` made or imported the result at `time`, in Unix nanoseconds.
    ///
    /// `revocation` is `InvalidationTable.revocationGeneration` from before the step read anything. The steps of a
    /// build that end in the same second share a marker, and all builds share those of their scopes.
    package mutating func markOrigin(_ build: BuildIdentity, at time: Int64, after revocation: Int64) {
        // A pull request's results are also selected by the identity of its repository.
        for client in [build.client, BuildIdentity.owner(ofJob: build.client)].compactMap(\.self) {
            let words = [
                ResultRevocation.originTag, ResultRevocation.hash(.build(build.id.rawValue)),
                ResultRevocation.hash(.identity(client)),
                UInt64(clamping: time / 1_000_000_000),
            ]
            mark(CacheKey(words: words), generation: revocation)
        }
        for scope in build.scope.readable where !scope.isRoot {
            mark(ResultRevocation.marker(ofScope: ResultRevocation.hash(scope)), generation: revocation)
        }
    }
}

extension CacheKey {
    /// Missing words are 0.
    init(words: [UInt64]) {
        let bytes = (0..<Digest.byteCount).map { (index: Int) -> UInt8 in
            let shift: Int = 56 - index % 8 * 8
            return index / 8 < words.count ? UInt8(truncatingIfNeeded: words[index / 8] >> shift) : 0
        }
        guard let digest = Digest(bytes: bytes) else { preconditionFailure("a digest of \(bytes.count) bytes") }
        self.init(digest)
    }

    func word(_ index: Int) -> UInt64 {
        digest.bytes[index * 8..<index * 8 + 8].reduce(0) { $0 << 8 | UInt64($1) }
    }
}
