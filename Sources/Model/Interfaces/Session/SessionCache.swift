/// Caches values per session, for as long as the session lives.
package struct SessionCache<Key: Hashable & Sendable, Value: Sendable> {
    private struct Entry {
        weak var session: AnyObject?
        var values: [Key: Value] = [:]
    }

    /// Keyed by the session's address, which may be reused; `Entry.session` detects that.
    private var entries: [ObjectIdentifier: Entry] = [:]

    package init() {}

    /// Accesses a cached value.
    ///
    /// Nothing is stored without a session.
    package subscript(session: AnyObject?, key: Key) -> Value? {
        get {
            guard let session, let entry = entries[ObjectIdentifier(session)], entry.session === session else {
                return nil
            }
            return entry.values[key]
        }
        set {
            guard let session else { return }
            let id = ObjectIdentifier(session)
            if entries[id]?.session !== session {
                entries = entries.filter { $0.value.session != nil }
                entries[id] = Entry(session: session)
            }
            entries[id]?.values[key] = newValue
        }
    }

    /// Reads the first value that one of the sessions has, or sets a value for all of them.
    package subscript(anyOf sessions: [any StepSession], key: Key) -> Value? {
        get { sessions.compactMap { self[$0, key] }.first }
        set { for session in sessions { self[session, key] = newValue } }
    }
}
