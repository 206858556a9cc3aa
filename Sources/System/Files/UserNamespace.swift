internal import Glibc

/// The user namespace of a rootless node, whose root user is not the host's.
package struct UserNamespace: Hashable, Sendable {
    package let users: IDMap
    package let groups: IDMap

    /// The namespace of this process; nil if it maps all IDs of the host.
    package static let current: UserNamespace? = {
        guard let users = FileDescriptor.text(at: "/proc/self/uid_map").map({ IDMap($0) }), users.count < IDMap.idsMax
        else { return nil }
        return UserNamespace(users: users, groups: IDMap(FileDescriptor.text(at: "/proc/self/gid_map") ?? ""))
    }()

    /// The prefix of overlayfs' own attributes; only the host's root can write `trusted.*`.
    package static let overlayPrefix = current == nil ? "trusted.overlay." : "user.overlay."
    /// The prefix of the attributes that the node stores on directories; overlayfs hides both forms.
    package static let attributePrefix = current == nil ? "trusted.peerbuild." : "user.overlay.peerbuild."

    /// The number of usable user and group IDs, starting at 0.
    package var idCount: Int { min(users.count, groups.count) }

    /// The error message for higher IDs, with the remedy.
    package var idLimitMessage: String {
        "a rootless node has only the user and group IDs 0 to \(idCount - 1) (add more in /etc/subuid and /etc/subgid)"
    }

    /// Explains a failure that the host's root would not have had; returns nil for other failures.
    ///
    /// `call` is `SystemError.call`.
    package func limitation(to call: String, code: Int32) -> String? {
        let setsAttribute = call.hasSuffix("setxattr") || call.hasPrefix("set attribute")
        if code == EINVAL, call.hasSuffix("chown") || call == "fchownat" || setsAttribute { return idLimitMessage }
        guard code == EPERM else { return nil }
        if call.hasPrefix("mknod") { return "a rootless node cannot create device files" }
        guard setsAttribute else { return nil }
        return "a rootless node cannot set the attributes trusted.* and security.* (except capabilities), "
            + "nor user.overlay.* before Linux 6.7"
    }

    /// Returns whether the kernel has at least this version.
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
