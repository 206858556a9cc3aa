package import ClusterModel

/// The cluster keys of a node: the primary key encrypts and all keys decrypt, so keys can be rotated online.
///
/// A ring is a CRDT: members that learn the same changes in any order have equal rings. The shared state only grows:
/// each key's generation, and the set of removed keys. The primary key is the one that is not removed and has the
/// highest generation, with ties broken by fingerprint. So two sides of a partition that both rotated agree once they
/// meet. Until its grace period ends, a removed key admits the former members, which may have been offline. It becomes primary again
/// only if the two sides removed each other's keys and nothing else is left.
///
/// Each node starts the grace period when it learns of the removal, by its own clock, so a wrong clock elsewhere cannot
/// shorten it.
package struct KeyRing<Key: RingKey>: Sendable {
    /// The maximum number of installed keys.
    ///
    /// A rotation needs two, and more if it is interrupted.
    package static var keysMax: Int { 4 }
    /// The maximum number of keys in total, including those merged after a partition and retired ones.
    package static var heldMax: Int { 16 }
    /// The maximum number of remembered removals, which prevent a key from returning.
    package static var removedMax: Int { 64 }
    /// The maximum number of former members: twice those that one node remembers, for rings that merge.
    package static var formerMembersMax: Int { 2 * MemberHistory.capacity }
    /// The maximum grace period in seconds, so that a peer cannot keep a removed key valid forever.
    package static var graceSecondsMax: UInt64 { 7 * 86_400 }
    /// An upper bound that no generation reaches, so that incrementing never overflows.
    package static var generationsEnd: UInt64 { .max >> 1 }

    /// A key with its state.
    package struct Entry: Sendable {
        package let key: Key
        package let fingerprint: KeyFingerprint
        /// The number of primary-key changes up to the one that made this key primary; 0 if it never was.
        package fileprivate(set) var generation: UInt64
        /// The end of its grace period in Unix seconds, by this node's clock; nil while it is installed.
        package fileprivate(set) var retiredUntil: UInt64?

        package var isRetired: Bool { retiredUntil != nil }

        package init(key: Key, generation: UInt64 = 0, retiredUntil: UInt64? = nil) {
            self.key = key
            fingerprint = key.fingerprint
            self.generation = generation
            self.retiredUntil = retiredUntil
        }

        /// Whether the key still decrypts at `now`, in Unix seconds.
        package func opens(at now: UInt64) -> Bool { retiredUntil.map { now < $0 } ?? true }

        fileprivate var rank: KeyRank { KeyRank(fingerprint: fingerprint, generation: generation) }
    }

    /// The primary key, then the other installed keys, then the retired ones.
    package private(set) var entries: [Entry]
    /// The removed keys, both retired and expired, newest first.
    package private(set) var removed: [KeyRank]
    /// The secret of the cache-map hashes.
    ///
    /// It derives from the cluster's first key and survives rotations, so that digests stay comparable.
    package private(set) var mapKey: [UInt8]
    /// The nodes that a retired key admits: the members known where it was removed.
    ///
    /// Empty without a retired key.
    package private(set) var formerMembers: Set<PeerID>

    /// Creates a ring of at least one entry; each retired entry must be listed in `removed`.
    package init(entries: [Entry], removed: [KeyRank] = [], mapKey: [UInt8], formerMembers: Set<PeerID> = []) {
        precondition(!entries.isEmpty, "a ring without a key")
        self.entries = entries
        self.removed = removed.sorted(by: >)
        self.mapKey = mapKey
        self.formerMembers = entries.contains(where: \.isRetired) ? formerMembers : []
        sort()
    }

    // MARK: View

    /// The keys that are not retired.
    package var installed: [Entry] { entries.filter { !$0.isRetired } }

    /// A hash that is equal at two members that agree on the keys.
    ///
    /// It covers generations and removals, but not the local grace periods.
    package var setHash: UInt32 {
        var hash: UInt64 = 0x6B65_7973
        func add(_ word: UInt64) { hash = SplitMix64.mix(hash ^ word) &+ word }
        for entry in installed {
            add(entry.fingerprint.rawValue)
            add(entry.generation)
        }
        add(.max)
        for rank in removed {
            add(rank.fingerprint.rawValue)
            add(rank.generation)
        }
        // The map key is too long to be guessed from a 32-bit hash.
        for byte in mapKey { add(UInt64(byte)) }
        return UInt32(truncatingIfNeeded: hash >> 32)
    }

    /// The key whose fingerprint begins with these hex digits.
    package func key(named prefix: String) throws(KeyRingError) -> KeyFingerprint {
        let matches = entries.map(\.fingerprint).filter { "\($0)".hasPrefix(prefix.lowercased()) }
        guard let first = matches.first, !prefix.isEmpty else { throw .unknown(prefix) }
        guard matches.count == 1 else { throw .ambiguous(prefix) }
        return first
    }

    /// Returns the position of a key in `entries`.
    private func index(of key: KeyFingerprint) -> Int? { entries.firstIndex { $0.fingerprint == key } }

    package func isRemoved(_ key: KeyFingerprint) -> Bool { removed.contains { $0.fingerprint == key } }

    /// Whether a node that has proved its identity and this key may connect at `now`, in Unix seconds.
    package func admits(_ peer: PeerID, with key: KeyFingerprint, at now: UInt64) -> Bool {
        guard let entry = entries.first(where: { $0.fingerprint == key }) else { return false }
        guard entry.isRetired else { return true }
        return entry.opens(at: now) && formerMembers.contains(peer)
    }

    // MARK: Changes

    /// Adds a key for decryption; `use` makes it the primary key.
    package mutating func install(_ key: Key, keysMax: Int = keysMax) throws(KeyRingError) {
        let fingerprint = key.fingerprint
        guard !isRemoved(fingerprint) else { throw .retired(fingerprint) }
        guard index(of: fingerprint) == nil else { return }
        guard installed.count < keysMax else { throw .full(keysMax: keysMax) }
        entries.append(Entry(key: key))
        sort()
        // Retired keys are last.
        if entries.count > Self.heldMax { entries.removeLast() }
        if !entries.contains(where: \.isRetired) { formerMembers = [] }
    }

    /// Makes an installed key the primary key.
    package mutating func use(_ fingerprint: KeyFingerprint) throws(KeyRingError) {
        guard let index = index(of: fingerprint) else { throw .unknown("\(fingerprint)") }
        guard !entries[index].isRetired else { throw .retired(fingerprint) }
        guard index > 0 else { return }
        entries[index].generation = min(highestGeneration + 1, Self.generationsEnd - 1)
        sort()
    }

    /// Retires a key.
    ///
    /// It admits `members`, and nobody else, for another `graceSeconds`.
    package mutating func remove(
        _ fingerprint: KeyFingerprint, graceSeconds: UInt64, now: UInt64, members: [PeerID] = []
    ) throws(KeyRingError) {
        guard let index = index(of: fingerprint) else { throw .unknown("\(fingerprint)") }
        guard index > 0 else { throw .seals(fingerprint) }
        let until = Self.graceEnd(graceSeconds, now)
        entries[index].retiredUntil = min(entries[index].retiredUntil ?? until, until)
        recordRemoval(entries[index].rank)
        addFormerMembers(members)
        settle(until)
        expire(at: now)
    }

    /// Returns a ring that has only the keys and the map key of `fresh`, and remembers the others as removed.
    ///
    /// Their generations are dropped, because a removed node may have raised one to the maximum.
    package func replaced(by fresh: KeyRing) -> KeyRing {
        let known: [KeyFingerprint] =
            installed.map(\.fingerprint).filter { !isRemoved($0) } + removed.map(\.fingerprint)
        let old: [KeyRank] = known.filter { fresh.index(of: $0) == nil }.prefix(Self.removedMax).map {
            KeyRank(fingerprint: $0, generation: 0)
        }
        return KeyRing(entries: fresh.entries, removed: old, mapKey: fresh.mapKey)
    }

    /// If there are too many, those of the newer removal stay.
    private mutating func addFormerMembers(_ members: [PeerID]) {
        let earlier = formerMembers.subtracting(members).sorted()
        formerMembers = Set((members + earlier).prefix(Self.formerMembersMax))
    }

    /// Drops the keys whose grace period has ended, and returns whether there were any.
    @discardableResult
    package mutating func expire(at now: UInt64) -> Bool {
        let before = entries.count
        entries.removeAll { !$0.opens(at: now) }
        if !entries.contains(where: \.isRetired) { formerMembers = [] }
        return entries.count < before
    }

    /// Merges another member's ring and returns whether this ring changed.
    ///
    /// A key that turns out to be removed decrypts for another `graceSeconds`. A ring that would leave no key is
    /// ignored.
    @discardableResult
    package mutating func merge(_ other: KeyRing, at now: UInt64, graceSeconds: UInt64) -> Bool {
        learn(other, at: now, graceSeconds: graceSeconds) == .changed
    }

    /// The result of merging another member's ring.
    enum MergeResult {
        case changed, known
        /// The other ring was ignored because it would remove all keys of this one.
        case refused
    }

    /// Merges like `merge`, and distinguishes why nothing changed.
    mutating func learn(_ other: KeyRing, at now: UInt64, graceSeconds: UInt64) -> MergeResult {
        let before = self
        // The ring with more rotations belongs to the older cluster, so its map key wins.
        let theirs = other.highestGeneration
        if theirs > highestGeneration || theirs == highestGeneration && other.mapKey.lexicographicallyPrecedes(mapKey) {
            mapKey = other.mapKey
        }
        let until = Self.graceEnd(graceSeconds, now)
        for entry in other.entries { take(entry, until: until, now: now) }
        for rank in other.removed { recordRemoval(rank) }
        addFormerMembers(other.formerMembers.sorted())
        if entries.allSatisfy({ isRemoved($0.fingerprint) }) {
            // The other ring's fallback key has expired here and is needed again.
            for entry in other.installed where index(of: entry.fingerprint) == nil { entries.append(entry) }
        }
        for entry in entries where isRemoved(entry.fingerprint) { recordRemoval(entry.rank) }
        settle(until)
        expire(at: now)
        guard !entries.isEmpty else {
            self = before
            return .refused
        }
        return self == before ? .known : .changed
    }

    private mutating func take(_ entry: Entry, until: UInt64, now: UInt64) {
        if let index = index(of: entry.fingerprint) {
            entries[index].generation = max(entries[index].generation, entry.generation)
        } else if !isRemoved(entry.fingerprint), entry.opens(at: now) {
            entries.append(
                Entry(
                    key: entry.key, generation: entry.generation,
                    // Capped by the peer's deadline, so that a retired key is not passed on forever.
                    retiredUntil: entry.retiredUntil.map { min($0, until) }))
        }
    }

    private mutating func recordRemoval(_ rank: KeyRank) {
        if let index = removed.firstIndex(where: { $0.fingerprint == rank.fingerprint }) {
            removed[index].generation = max(removed[index].generation, rank.generation)
        } else {
            removed.append(rank)
        }
    }

    /// Derives the installed keys from the shared state; a newly retired key decrypts until `until`.
    private mutating func settle(_ until: UInt64) {
        removed.sort(by: >)
        for rank in removed.dropFirst(Self.removedMax) { entries.removeAll { $0.fingerprint == rank.fingerprint } }
        removed = Array(removed.prefix(Self.removedMax))
        let isServed = entries.contains { !isRemoved($0.fingerprint) }
        let last = isServed ? nil : entries.map(\.rank).max()?.fingerprint
        for index in entries.indices {
            let isRetired = isRemoved(entries[index].fingerprint) && entries[index].fingerprint != last
            entries[index].retiredUntil = isRetired ? entries[index].retiredUntil ?? until : nil
        }
        sort()
        if entries.count > Self.heldMax { entries.removeLast(entries.count - Self.heldMax) }
    }

    private var highestGeneration: UInt64 {
        max(entries.map(\.generation).max() ?? 0, removed.map(\.generation).max() ?? 0)
    }

    private static func graceEnd(_ graceSeconds: UInt64, _ now: UInt64) -> UInt64 {
        now &+ min(graceSeconds, graceSecondsMax)
    }

    private mutating func sort() {
        entries.sort { $0.isRetired == $1.isRetired ? $0.rank > $1.rank : $1.isRetired }
    }
}

extension KeyRing: Equatable {
    /// Compares the grace periods and the former members too, in which two members that agree may differ.
    package static func == (left: KeyRing, right: KeyRing) -> Bool {
        left.agrees(with: right) && left.formerMembers == right.formerMembers
            && left.entries.elementsEqual(right.entries) { $0.rank == $1.rank && $0.retiredUntil == $1.retiredUntil }
    }

    /// Whether both rings have the same installed, primary and removed keys.
    package func agrees(with other: KeyRing) -> Bool {
        mapKey == other.mapKey && removed == other.removed && installed.map(\.rank) == other.installed.map(\.rank)
    }
}

/// The precedence of a key: by generation, then by fingerprint.
package struct KeyRank: Hashable, Sendable, Comparable {
    package let fingerprint: KeyFingerprint
    package internal(set) var generation: UInt64

    package init(fingerprint: KeyFingerprint, generation: UInt64) {
        self.fingerprint = fingerprint
        self.generation = generation
    }

    package static func < (left: KeyRank, right: KeyRank) -> Bool {
        (left.generation, left.fingerprint) < (right.generation, right.fingerprint)
    }
}
