internal import CLinux
internal import Files
internal import Glibc
internal import Processes

/// A failure to start a rootless node; the description is the complete message, with the remedy.
package struct RootlessError: Error, CustomStringConvertible {
    package let description: String

    init(_ text: String) { description = "cannot run a node without root: \(text). Or run the command as root." }
}

/// Makes this process the root of a new user namespace, in which it can mount overlays and run containers.
///
/// The program re-executes itself in the same process. Its parent, signals and exit code, and the descriptors and
/// variables from systemd, are therefore unaffected.
package enum RootlessNamespace {
    /// The minimum number of IDs, which covers the system accounts of a Debian image.
    private static let idsMin = 1_000
    private static let messageBytesMax = 64 << 10

    /// Whether the process is neither the host's root nor already in its user namespace.
    package static var isNeeded: Bool { outcome?.code != 0 && (geteuid() != 0 || UserNamespace.current != nil) }

    private static var outcome: SystemError? {
        var call: UnsafePointer<CChar>?
        let code = linux_user_namespace_entry(&call)
        return code < 0 ? nil : SystemError(call.map { String(cString: $0) } ?? "", code: code)
    }

    /// Re-executes the command in the namespace; returns only if that is not needed.
    ///
    /// Call it before the command reads input or has any side effect.
    package static func enter() throws(RootlessError) {
        guard isNeeded else { return }
        if let outcome { throw namespaceError(outcome) }
        guard UserNamespace.hasKernel(5, 11) else {
            throw RootlessError("overlayfs in user namespaces requires Linux 5.11 or later; install a newer kernel")
        }
        let namespace = try make()
        let arguments = CommandLine.arguments.map { strdup($0) } + [nil]
        // Use the real path, which `ps` shows; an executable that has been replaced has none.
        let program = realpath("/proc/self/exe", nil).map { String(cString: $0) } ?? "/proc/self/exe"
        let code = withExtendedLifetime(namespace) { linux_restart_in_user_namespace($0.number, program, arguments) }
        throw RootlessError("\(SystemError("execve", program, code: code))")
    }

    /// Creates a user namespace and maps its IDs.
    private static func make() throws(RootlessError) -> FileDescriptor {
        var release: Int32 = -1
        let holder = linux_hold_user_namespace(&release)
        guard holder > 0 else { throw namespaceError(SystemError("clone", code: -holder)) }
        defer {
            close(release)
            while waitpid(holder, nil, 0) < 0, errno == EINTR {}
        }
        if geteuid() == 0, let outer = UserNamespace.current {
            try pass(outer, to: holder)
        } else {
            try mapSubordinateIDs(to: holder)
        }
        do { return try FileDescriptor.open("/proc/\(holder)/ns/user", O_RDONLY) } catch { throw namespaceError(error) }
    }

    /// Maps all IDs of the enclosing namespace, in which this process is root.
    private static func pass(_ outer: UserNamespace, to holder: pid_t) throws(RootlessError) {
        guard outer.idCount >= idsMin else {
            throw RootlessError(
                "the enclosing user namespace has \(outer.idCount) of the 65536 IDs that images use; start the node "
                    + "outside of that namespace, or give the namespace more (unshare --map-auto)")
        }
        for (file, map) in [("uid_map", outer.users), ("gid_map", outer.groups)] {
            let (path, text) = (
                "/proc/\(holder)/\(file)", map.extents.map { "\($0.inside) \($0.inside) \($0.count)\n" }
            )
            do { try FileDescriptor.open(path, O_WRONLY).writeAll(Array(text.joined().utf8), name: path) } catch {
                throw RootlessError("\(error); give its container the capabilities SETUID, SETGID and SETFCAP")
            }
        }
    }

    private static func mapSubordinateIDs(to holder: pid_t) throws(RootlessError) {
        guard let name = getpwuid(geteuid())?.pointee.pw_name.map({ String(cString: $0) }) else {
            throw RootlessError(
                "user \(geteuid()) has no account, so it has no subordinate IDs; add one with `useradd`")
        }
        var commands: [[String]] = []
        for (kind, own) in [("uid", geteuid()), ("gid", getegid())] {
            let ids = SubordinateIDs(FileDescriptor.text(at: "/etc/sub\(kind)") ?? "")
            let map = ids.map(own: Int(own), names: [name, "\(geteuid())"])
            guard map.count >= idsMin else {
                throw RootlessError(
                    "/etc/sub\(kind) gives user \(name) \(map.count - 1) of the "
                        + "65536 subordinate IDs that images need; run `sudo usermod --add-subuids \(ids.freeRange) --add-subgids "
                        + "\(ids.freeRange) \(name)`")
            }
            let numbers = map.extents.flatMap { ["\($0.inside)", "\($0.outside)", "\($0.count)"] }
            commands.append([try find("new\(kind)map"), "\(holder)"] + numbers)
        }
        for command in commands { try run(command) }
    }

    private static func find(_ program: String) throws(RootlessError) -> String {
        let path = (getenv("PATH").map { String(cString: $0) } ?? "") + ":/usr/bin"
        let directories = path.split(separator: ":").filter { $0.hasPrefix("/") }
        guard let found = ChildProcess.findProgram(program, in: directories) else {
            throw RootlessError("the program `\(program)` is not installed; run `sudo apt install uidmap`")
        }
        return found
    }

    private static func run(_ command: [String]) throws(RootlessError) {
        var errorOutput: [UInt8] = []
        do throws(SystemError) {
            let output = try Pipe()
            let process = try ChildProcess(command, output: output.writing, errors: output.writing)
            output.closeWriting()
            let code = process.wait()
            guard code != 0 else { return }
            guard code != 128 + SIGKILL else { throw SystemError("wait for", command[0], code: ETIMEDOUT) }
            errorOutput = try output.reading.readAll(bytesMax: messageBytesMax, name: command[0]) ?? []
        } catch {
            throw RootlessError("\(error)")
        }
        let message =
            String(decoding: errorOutput, as: UTF8.self).split(separator: "\n").first ?? "\(command[0]) failed"
        let hasNoNewPrivileges = FileDescriptor.text(at: "/proc/self/status")?.split(separator: "\n").contains(
            "NoNewPrivs:\t1")
        throw RootlessError(
            hasNoNewPrivileges == true
                ? "\(message); this process may not run setuid programs: remove NoNewPrivileges and what implies it "
                    + "from its unit, or allow privilege escalation in its container"
                : "\(message); the program must be setuid root, the process must have the user's primary group, and in a "
                    + "container the ranges of /etc/subuid and /etc/subgid must be within the container's IDs")
    }

    /// Returns an error that names the setting which disables user namespaces, if there is one.
    private static func namespaceError(_ error: SystemError) -> RootlessError {
        let loadProfile =
            "copy share/peerbuild/apparmor-profile from /usr or /usr/local to /etc/apparmor.d/peerbuild, and run "
            + "`sudo systemctl reload apparmor`"
        let settings = [
            (name: "user.max_user_namespaces", bad: "0", remedy: "set it to 15000 with sysctl"),
            (name: "kernel.unprivileged_userns_clone", bad: "0", remedy: "set it to 1 with sysctl"),
            (name: "kernel.apparmor_restrict_unprivileged_userns", bad: "1", remedy: loadProfile),
        ]
        let setting = settings.first {
            FileDescriptor.text(at: "/proc/sys/" + String($0.name.map { $0 == "." ? "/" : $0 })) == $0.bad + "\n"
        }
        if let setting {
            return RootlessError("user namespaces are disabled by \(setting.name); \(setting.remedy)")
        }
        return RootlessError(
            "cannot create a user namespace (\(error)); in a container, disable the seccomp and AppArmor "
                + "profiles (docs/how-to/deploy/rootless.md)")
    }
}
