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
        /// Whether `producer` is an identity; otherwise, steps of an unknown build match whatever their identity.
        let isIdentity: Bool
    }

    private static let second: Int64 = 1_000_000_000

    package let key: Key
    package let generation: Int64

    package init(_ selection: ResultSelection, generation: Int64) {
        self.generation = generation
        let isIdentity: Bool = if case .identity = selection.producer { true } else { false }
        key = Key(
            producer: selection.producer.map(Self.hash) ?? 0,
            scope: selection.scope.isRoot ? 0 : Self.hash(selection.scope), since: selection.since,
            before: selection.before, isIdentity: isIdentity)
    }

    package init(decoding bytes: [UInt8]) throws {
        var reader = ByteReader(bytes)
        let producer: UInt64 = try reader.read()
        let scope: UInt64 = try reader.read()
        let since: UInt32 = try reader.read()
        let before: UInt32 = try reader.read()
        generation = Int64(bitPattern: try reader.read(UInt64.self))
        let isIdentity: Bool = try reader.remaining > 0 && reader.read(UInt8.self) != 0
        key = Key(producer: producer, scope: scope, since: since, before: before, isIdentity: isIdentity)
        try reader.finish()
    }

    package var encoded: [UInt8] {
        var writer = ByteWriter()
        for hash in [key.producer, key.scope] { writer.append(hash) }
        for second in [key.since, key.before] { writer.append(second) }
        writer.append(UInt64(bitPattern: generation))
        if key.isIdentity { writer.append(UInt8(1)) }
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
                preceding < generation && selects(ProducerSet.Entry(build: build, identity: identity, period: second))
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

    private func selects(_ steps: ProducerSet.Entry) -> Bool {
        guard steps.seconds.upperBound >= key.since, steps.seconds.lowerBound < key.before else { return false }
        if [0, steps.build, steps.identity].contains(key.producer) { return true }
        return (key.isIdentity ? steps.identity : steps.build) == ProducerSet.unknown
    }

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
        add(ProducerSet(build, atUnixSecond: time / 1_000_000_000), after: revocation)
        for scope in build.scope.readable where !scope.isRoot {
            add(.scope(ResultRevocation.hash(scope)), generation: revocation)
        }
    }

    /// Records that the result has read what others wrote; `revocation` is as for `markOrigin`.
    ///
    /// Earlier revocations must not apply, or every new run would be invalid. They have emptied the cache mounts.
    package mutating func add(_ producers: ProducerSet, after revocation: Int64) {
        for steps in producers.entries {
            add(.step(build: steps.build, identity: steps.identity, second: steps.period), generation: revocation)
        }
    }

    /// The steps of its origins, for the cache mounts to which a step writes what it derives from the result.
    package var producers: ProducerSet {
        ProducerSet(
            originGenerations.keys.compactMap { origin in
                switch origin {
                case .scope: nil
                case .anyStep: ProducerSet.Entry(seconds: 0...UInt32.max)
                case .step(let build, let identity, let second):
                    ProducerSet.Entry(build: build, identity: identity, period: second)
                }
            })
    }
}

extension ProducerSet {
    /// Creates the set of one build at one time.
    package init(_ build: BuildIdentity, atUnixSecond time: Int64) {
        let second: UInt32 = UInt32(clamping: time)
        // A pull request's results are also selected by the identity of its repository.
        let clients: [String] = [build.client, BuildIdentity.owner(ofJob: build.client)].compactMap(\.self)
        self.init(
            clients.map { client in
                Entry(
                    build: ResultRevocation.hash(.build(build.id.rawValue)),
                    identity: ResultRevocation.hash(.identity(client)), seconds: second...second)
            })
    }
}

extension ProducerSet.Entry {
    /// The time of an origin: the last second in the low half, and the number of seconds before it in the high half.
    fileprivate var period: UInt64 {
        UInt64(seconds.upperBound - seconds.lowerBound) << 32 | UInt64(seconds.upperBound)
    }

    fileprivate init(build: UInt64, identity: UInt64, period: UInt64) {
        let end: UInt32 = UInt32(truncatingIfNeeded: period)
        let length: UInt32 = min(end, UInt32(period >> 32))
        self.init(build: build, identity: identity, seconds: (end - length)...end)
    }
}
