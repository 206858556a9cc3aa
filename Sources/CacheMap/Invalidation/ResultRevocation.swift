package import ClusterModel
internal import OCI

/// A rule that invalidates the selected results and all that derive from them (`peerbuild cache revoke`).
///
/// Rules are never dropped, because cache mounts and saved images are not swept. A rule is evaluated against the
/// origins that `Lineage.markOrigin` adds. An origin has the generation of the newest revocation that preceded its step,
/// and a rule applies only to older ones. So the replacement of a revoked result is valid whatever the clocks say.
package struct ResultRevocation: Hashable, ReplicatedEntry {
    /// A `ResultSelection` in the terms of origins.
    package struct Key: Hashable, Sendable {
        /// Hashes; 0 selects all.
        let producer: UInt64
        let scope: UInt64
        let since: UInt32
        let before: UInt32
    }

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
        guard scope == 0 || lineage.originGenerations[.scope(scope)] ?? .max < generation else { return false }
        let isSelected = lineage.originGenerations.contains { origin, preceding in
            switch origin {
            case .scope: false
            case .anyStep: preceding < generation
            case .step(let build, let identity, let second):
                preceding < generation && includes(second: second) && [0, build, identity].contains(producer)
            }
        }
        // Results that were stored without origins still have the times of their runs.
        return isSelected
            || producer == 0 && scope == 0
                && lineage.runs.contains {
                    $0.id > Lineage.Run.remote && $0.id < generation && includes(second: UInt64($0.id / Self.second))
                }
    }

    /// Whether builds in `reader` can have used the selected results.
    func affects(_ reader: CacheScope) -> Bool {
        key.scope == 0 || reader.readable.contains { Self.hash($0) == key.scope }
    }

    /// The Unix time in nanoseconds before which all selected results were made.
    var end: Int64 { min(generation, Int64(key.before) * Self.second) }

    private func includes(second: UInt64) -> Bool { second >= key.since && second < key.before }

    fileprivate static func hash(_ scope: CacheScope) -> UInt64 { Lineage.marker("scope", scope.path).word(0) }

    fileprivate static func hash(_ producer: ResultSelection.Producer) -> UInt64 {
        switch producer {
        case .build(let reference): Lineage.marker("build", reference).word(0)
        case .identity(let name): Lineage.marker("identity", name).word(0)
        }
    }
}

extension Lineage {
    /// The most origins of a saved image, 24 KiB, of which every node has a copy.
    package static let originsMax = 512

    /// The facts by which revocations select a result, as a saved image keeps them.
    ///
    /// More than `originsMax` origins of steps become one that matches every producer and time.
    package var origins: Lineage {
        func isScope(_ origin: Origin) -> Bool { if case .scope = origin { true } else { false } }
        let fits = originGenerations.keys.count { !isScope($0) } <= Self.originsMax
        var kept = Lineage()
        for (origin, generation) in originGenerations {
            kept.add(fits || isScope(origin) ? origin : .anyStep, generation: generation)
        }
        return kept
    }

    /// Records that `build` made or imported the result at `time`, in Unix nanoseconds.
    ///
    /// `revocation` is `InvalidationTable.revocationGeneration` from before the step read anything. The steps of a
    /// build that end in the same second share an origin, and all builds share those of their scopes.
    package mutating func markOrigin(_ build: BuildIdentity, at time: Int64, after revocation: Int64) {
        // A pull request's results are also selected by the identity of its repository.
        for client in [build.client, BuildIdentity.owner(ofJob: build.client)].compactMap(\.self) {
            let origin = Origin.step(
                build: ResultRevocation.hash(.build(build.id.rawValue)),
                identity: ResultRevocation.hash(.identity(client)), second: UInt64(clamping: time / 1_000_000_000))
            add(origin, generation: revocation)
        }
        for scope in build.scope.readable where !scope.isRoot {
            add(.scope(ResultRevocation.hash(scope)), generation: revocation)
        }
    }
}
