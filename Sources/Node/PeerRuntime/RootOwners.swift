internal import Files
internal import Foundation

/// Keeps a root directory with the ids that its layers were written with.
///
/// Under other ids the same files have other owners, and a build would put those into its image.
struct RootOwners {
    let root: String
    /// Nil for the machine's root.
    var namespace = UserNamespace.current

    private var path: String { root + "/owners" }

    /// Refuses a directory that was written with other ids.
    ///
    /// - Throws: `NodeError.root` with the remedy.
    func check() throws(NodeError) {
        guard let text = FileDescriptor.text(at: path) else {
            guard namespace != nil, DirectoryListing.names(root + "/snapshots/layers")?.isEmpty == false else { return }
            throw .root(root, "its layers are those of a node that ran as root; run as root, or use another --root")
        }
        guard let namespace else {
            throw .root(root, "it belongs to a rootless node; run the command as that user, or use another --root")
        }
        let maps = text.split(separator: "\n").map { IDMap($0) }
        if maps.count == 2, namespace.users.continues(maps[0]), namespace.groups.continues(maps[1]) { return }
        throw .root(
            root,
            "its files have the ids that \(path) names, and this node has others (\(namespace.users)); restore the "
                + "ranges in /etc/subuid and /etc/subgid and put new ones behind them, or use another --root")
    }

    /// Checks the directory, and writes the ids of a rootless node down.
    func adopt() throws {
        try check()
        guard let namespace else { return }
        let text = "\(namespace.users)\n\(namespace.groups)\n"
        guard FileDescriptor.text(at: path) != text else { return }
        try Data(text.utf8).write(to: URL(fileURLWithPath: path), options: .atomic)
    }
}
