internal import Files
internal import Glibc

/// The state directory and socket of an unprivileged user's node (XDG Base Directory Specification).
package struct UserDirectories: Hashable, Sendable {
    package let root: String
    /// The path of the client API's socket.
    package let socket: String

    /// Whether this process uses the per-user directories instead of the system's.
    ///
    /// The root of a user namespace uses them too, unless it can write to `/var/lib`, as in a container.
    package static let apply = geteuid() != 0 || (UserNamespace.current != nil && access("/var/lib", W_OK) != 0)

    /// Fails if the environment has no home directory.
    package init?(environment: [String: String]) {
        func directory(_ name: String) -> String? { environment[name].flatMap { $0.hasPrefix("/") ? $0 : nil } }
        guard let data = directory("XDG_DATA_HOME") ?? directory("HOME").map({ $0 + "/.local/share" }) else {
            return nil
        }
        root = data + "/peerbuild"
        // Not /tmp, where another user could listen first.
        socket = (directory("XDG_RUNTIME_DIR").map { $0 + "/peerbuild" } ?? root) + "/peerbuild.sock"
    }
}
