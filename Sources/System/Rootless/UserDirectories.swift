internal import Files
internal import Glibc

/// Where the node of an ordinary user has its state and its socket (XDG Base Directory Specification).
package struct UserDirectories: Hashable, Sendable {
    package let root: String
    /// The path of the client API's socket.
    package let socket: String

    /// Whether this process uses them instead of the machine's directories.
    ///
    /// The root of a user namespace does too, unless it has directories of its own, as in a container.
    package static let apply = geteuid() != 0 || (UserNamespace.current != nil && access("/var/lib", W_OK) != 0)

    /// Nil for an environment that names no home.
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
