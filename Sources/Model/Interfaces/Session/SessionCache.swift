/// What was found out for a session, until the session is gone.
package struct SessionCache<Key: Hashable & Sendable, Value: Sendable> {
    private struct Entry {
        weak var session: AnyObject?
        var values: [Key: Value] = [:]
    }

    /// Sessions by their place in memory, which another may have later: `session` tells.
    private var entries: [ObjectIdentifier: Entry] = [:]

    /// Makes a memory that knows nothing.
    package init() {}

    /// What is known; nothing is kept without a session.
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
}
