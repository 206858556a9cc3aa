/// The changes that an operator makes by editing a node's key file.
extension KeyRing {
    /// Whether the ring has or had one of these keys, so that they belong to its cluster.
    package func knows(anyOf keys: [Key]) -> Bool { keys.contains { knows($0.fingerprint) } }

    private func knows(_ key: KeyFingerprint) -> Bool { isRemoved(key) || entries.contains { $0.fingerprint == key } }

    /// Applies a key file that had the keys `before` at the last start.
    ///
    /// A new key is installed, and becomes primary if it is the first. A key that has left the file is removed without
    /// a grace period. A retired key stays retired even if the file still has it.
    package mutating func apply(keyFile keys: [Key], before: [KeyFingerprint], now: UInt64) throws(KeyRingError) {
        expire(at: now)
        let listed = keys.map(\.fingerprint)
        let isFirstNew = !knows(listed[0])
        for key in keys where !knows(key.fingerprint) { try install(key, keysMax: Self.heldMax) }
        if isFirstNew { try use(listed[0]) }
        // A key that a command has retired keeps its grace period: updating the file is the last step of a rotation.
        let dropped = installed.map(\.fingerprint).filter { before.contains($0) && !listed.contains($0) }
        if dropped.contains(entries[0].fingerprint) {
            guard let next = listed.first(where: { !isRemoved($0) }) else { throw .onlyRetiredKeys }
            try use(next)
        }
        for key in dropped { try remove(key, graceSeconds: 0, now: now) }
    }

    /// The keys that a key file has evidently lost, for a stored ring that does not record the file's keys.
    ///
    /// They were primary once, and the file has the key that has followed them.
    package func keysReplaced(by keys: [Key]) -> [KeyFingerprint] {
        guard keys.contains(where: { $0.fingerprint == entries[0].fingerprint }) else { return [] }
        return installed.filter { $0.generation > 0 }.map(\.fingerprint)
    }
}
