internal import CacheMounts
internal import Cluster
internal import Files
internal import Glibc
internal import History
internal import Interfaces
internal import Snapshots

/// Finds data that a newer version has written to a root directory.
///
/// The stores take a file that they cannot decode for a damaged one, and delete it, so this check precedes them all.
/// The record store, the identity and the key ring refuse an unknown format themselves.
struct StoredFormats {
    /// Files that start with their format.
    private struct Kind {
        let directory: String
        var namePrefix: String = ""
        /// The first bytes of the newest known format; the last one is its version.
        let header: [UInt8]
    }

    private static let kinds: [Kind] = [
        Kind(directory: "history/builds", header: [HistoryEntry.newestVersion]),
        Kind(
            directory: "cache-mounts", namePrefix: BranchStateFile.prefix,
            header: [BranchStateFile.format]),
        Kind(directory: "maps", header: ReplicatedMaps.fileHeader),
    ]

    let root: String

    /// - Throws: `NodeError.root` with the file and a remedy.
    func check() throws(NodeError) {
        if let problem = SnapshotStore.formatProblem(at: root + "/snapshots") { throw .root(root, problem) }
        for kind in Self.kinds {
            let directory: String = root + "/" + kind.directory
            for name in DirectoryListing.names(directory) ?? [] where name.hasPrefix(kind.namePrefix) {
                try check(directory + "/" + name, against: kind.header)
            }
        }
    }

    private func check(_ path: String, against header: [UInt8]) throws(NodeError) {
        guard let start = try? FileDescriptor.open(path, O_RDONLY).bytes(at: 0, count: header.count, name: path),
            start.dropLast() == header.dropLast(), let found = start.last, let known = header.last, found > known
        else { return }
        throw .root(
            root,
            "\(path) has format \(found), and this version knows \(known); use the newer peerbuild or another --root, "
                + "or delete the file if it is damaged")
    }
}
