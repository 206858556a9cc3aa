internal import Foundation

/// A user without privileges, who exists only in the mount namespaces of the programs that run as that user.
struct OrdinaryUser {
    /// The command prefix that runs a program as this user.
    let launcher: [String]

    /// Gives the workspace to the user.
    ///
    /// `ranges` are the lines of `/etc/subuid`; `setUp` runs as root in the mount namespace, before the program.
    init(in workspace: Workspace, ranges: String = "builder:200000:65536\n", setUp: String = ":") async throws {
        let directory = "user-\(UUID().uuidString.prefix(8))"
        try workspace.write("root:x:0:0::/root:/bin/sh\nbuilder:x:4711:4711::/:/bin/sh\n", to: directory + "/passwd")
        try workspace.write(ranges, to: directory + "/ranges")
        try await workspace.check(["chown", "-h", "4711:4711", workspace.path])
        // The program and /dev/net/tun may be accessible only to root.
        let script = """
            set -e; cd \(workspace.path)/\(directory)
            mount --bind passwd /etc/passwd; mount --bind ranges /etc/subuid; mount --bind ranges /etc/subgid
            mount -t tmpfs -o mode=755 tmpfs /dev/net; mknod -m 666 /dev/net/tun c 10 200
            touch peerbuild; mount --bind "$0" peerbuild
            umask 077; \(setUp)
            exec setpriv --reuid 4711 --regid 4711 --clear-groups env -i PATH=/usr/bin:/bin HOME=\(workspace.path) \
                "$PWD/peerbuild" "$@"
            """
        launcher = ["unshare", "--mount", "--propagation", "slave", "sh", "-c", script]
    }
}
