internal import Files
internal import Glibc

/// Keeps a root directory with the ids that its layers were written with.
///
/// Under other ids the same files have other owners, and a build would put those into its image. So a rootless node leaves
/// empty files that belong to the first and last id of each of its ranges, and are named after them: `u1`, `g65536`. That
/// holds through any namespaces around the node, of which its own map says nothing.
struct RootOwnership {
    let root: String

    private var path: String { root + "/owners" }

    /// Refuses a directory that was written with other ids.
    ///
    /// - Throws: `NodeError.root` with the remedy.
    func check() throws(NodeError) {
        let isRootless = UserNamespace.current != nil
        guard let names = DirectoryListing.names(path) else {
            guard isRootless, DirectoryListing.names(root + "/snapshots/layers")?.isEmpty == false else { return }
            throw .root(root, "its layers were written by a node that ran as root; run as root, or use another --root")
        }
        guard isRootless else {
            throw .root(root, "it belongs to a rootless node; run the command as that user, or use another --root")
        }
        for name in names.sorted() {
            var status = stat()
            guard let id = UInt32(name.dropFirst()), lstat("\(path)/\(name)", &status) == 0,
                id != (name.hasPrefix("u") ? status.st_uid : status.st_gid)
            else { continue }
            throw .root(
                root,
                "its files were written when ID \(id) had another mapping; restore the ranges in /etc/subuid and "
                    + "/etc/subgid and append new ones after them, or use another --root (XDG_STATE_HOME for a build "
                    + "without a node)")
        }
    }

    /// Checks the directory, and marks it with the ids of a rootless node.
    func adopt() throws {
        try check()
        guard let namespace = UserNamespace.current else { return }
        guard mkdir(path, 0o700) == 0 || errno == EEXIST else { throw SystemError("mkdir", path, code: errno) }
        for (kind, map) in [("u", namespace.users), ("g", namespace.groups)] {
            for id in map.extents.flatMap({ [UInt32($0.inside), UInt32($0.inside + $0.count - 1)] }) {
                let (next, mark) = (path + "/next", "\(path)/\(kind)\(id)")
                guard access(mark, F_OK) != 0 else { continue }
                let file = try FileDescriptor.open(next, O_WRONLY | O_CREAT, mode: 0o600)
                guard fchown(file.number, kind == "u" ? id : 0, kind == "g" ? id : 0) == 0, rename(next, mark) == 0
                else { throw SystemError("make", mark, code: errno) }
            }
        }
    }
}
