internal import Files
internal import Glibc

/// Ensures that a root directory is used only with the ID mapping that its layers were written with.
///
/// With another mapping, the same files have other owners, which a build would put into its image. A rootless node
/// therefore creates empty files that are owned by the first and last ID of each of its ranges, and named after them:
/// `u1`, `g65536`. This also detects changes in outer namespaces, which its own map does not show.
struct RootOwnership {
    let root: String

    private var path: String { root + "/owners" }

    /// Rejects a directory that was written with another ID mapping.
    ///
    /// - Throws: `NodeError.root` with a remedy.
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
            guard let id = UInt32(name.dropFirst()), let status = stat.of("\(path)/\(name)"),
                id != (name.hasPrefix("u") ? status.st_uid : status.st_gid)
            else { continue }
            throw .root(
                root,
                "its files were written when ID \(id) had another mapping; restore the ranges in /etc/subuid and "
                    + "/etc/subgid and append new ones after them, or use another --root (XDG_STATE_HOME for a build "
                    + "without a node)")
        }
    }

    /// Checks the directory, and marks it with the IDs of a rootless node.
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
