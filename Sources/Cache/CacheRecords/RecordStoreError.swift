/// An error of the record store.
package enum RecordStoreError: Error, Hashable, Sendable, CustomStringConvertible {
    case unusable(path: String, call: String, text: String)
    /// The file is corrupt or is not a database.
    case corrupt(path: String, text: String)
    /// A newer version of PeerBuild wrote the file.
    case newer(path: String, found: Int, known: Int)
    /// A row does not match the schema.
    case malformedRecord(path: String, key: String, text: String)

    package var description: String {
        switch self {
        case .unusable(let path, let call, let text):
            "record store \(path): \(call): \(text)"
        case .corrupt(let path, let text):
            "record store \(path) is corrupt: \(text); the node replaces it with an empty one at its next start"
        case .newer(let path, let found, let known):
            "record store \(path) has schema \(found), this version knows \(known); "
                + "use the newer peerbuild, or another --root"
        case .malformedRecord(let path, let key, let text):
            "record store \(path): record \(key) cannot be read: \(text); delete it with `peerbuild prune --node NODE`"
        }
    }
}
