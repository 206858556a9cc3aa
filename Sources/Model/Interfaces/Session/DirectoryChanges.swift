/// What a sync of a directory changed.
package struct DirectoryChanges: Sendable, Hashable {
    /// Entries created, replaced or removed.
    package var entries: Int
    /// Bytes of file content received.
    package var bytes: Int64

    package init(entries: Int, bytes: Int64) {
        self.entries = entries
        self.bytes = bytes
    }
}
