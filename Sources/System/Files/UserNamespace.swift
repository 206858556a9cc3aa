internal import Glibc

/// A user namespace whose root is not the machine's: the place of a rootless node.
package struct UserNamespace: Hashable, Sendable {
    package let users: IDMap
    package let groups: IDMap

    /// The one of this process; nil where it has all ids of the machine.
    package static let current: UserNamespace? = {
        guard let users = FileDescriptor.text(at: "/proc/self/uid_map").map({ IDMap($0) }), users.count < IDMap.idsMax
        else { return nil }
        return UserNamespace(users: users, groups: IDMap(FileDescriptor.text(at: "/proc/self/gid_map") ?? ""))
    }()

    /// The names of overlayfs' own attributes begin like this: only the machine's root can write `trusted.*`.
    package static let overlayPrefix = current == nil ? "trusted.overlay." : "user.overlay."
    /// The names of the node's notes on directories begin like this; overlayfs hides both forms.
    package static let attributePrefix = current == nil ? "trusted.peerbuild." : "user.overlay.peerbuild."

    package init(users: IDMap, groups: IDMap) {
        self.users = users
        self.groups = groups
    }

    /// Users and groups below this number can own files and processes.
    package var idCount: Int { min(users.count, groups.count) }

    /// Why higher ids do not work, with the remedy.
    package var idLimitMessage: String {
        "a rootless node has only the user and group IDs 0 to \(idCount - 1) (add more in /etc/subuid and /etc/subgid)"
    }

    /// Why a system call failed here that the machine's root could make; nil for other failures.
    ///
    /// `call` is as in `SystemError`.
    package func limitation(to call: String, code: Int32) -> String? {
        let setsAttribute = call.hasSuffix("setxattr") || call.hasPrefix("set attribute")
        if code == EINVAL, call.hasSuffix("chown") || call == "fchownat" || setsAttribute { return idLimitMessage }
        guard code == EPERM else { return nil }
        if call.hasPrefix("mknod") { return "a rootless node cannot create device files" }
        guard setsAttribute else { return nil }
        return "a rootless node cannot set the attributes trusted.* and security.* (except capabilities), "
            + "nor user.overlay.* before Linux 6.7"
    }

    /// Whether the kernel has this version or a later one.
    package static func hasKernel(_ major: Int, _ minor: Int) -> Bool {
        !kernelVersion.lexicographicallyPrecedes([major, minor])
    }

    private static let kernelVersion: [Int] = {
        var names = utsname()
        uname(&names)
        let release = withUnsafeBytes(of: names.release) { String(decoding: $0.prefix { $0 != 0 }, as: UTF8.self) }
        return release.split { !$0.isNumber }.prefix(2).compactMap { Int($0) }
    }()
}
