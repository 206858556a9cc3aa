internal import Foundation

/// Starts each node in a memory cgroup of its own that it sees as the root, as in a Kubernetes pod with a memory limit.
enum MemoryLimitedMachines {
    private static let isUnified = FileManager.default.fileExists(atPath: "/sys/fs/cgroup/cgroup.controllers")
    private static let hierarchy = isUnified ? "/sys/fs/cgroup" : "/sys/fs/cgroup/memory"

    /// Passes `body` a launcher for nodes with `mebibytes` of memory each.
    ///
    /// Afterwards, stops them and removes their cgroups.
    static func with(mebibytes: Int, _ body: (Workspace, _ launcher: [String]) async throws -> Void) async throws {
        let prefix = "pbe2e-" + UUID().uuidString
        let limit =
            isUnified
            ? "echo \(mebibytes)M >memory.max; echo 1 >memory.oom.group; echo 0 >memory.swap.max || true"
            : "echo \(mebibytes)M >memory.limit_in_bytes; echo 0 >memory.swappiness"
        let mount =
            isUnified
            ? "mount -t cgroup2 none \(hierarchy); mkdir \(hierarchy)/node; echo $$ >\(hierarchy)/node/cgroup.procs"
            : "mount -t cgroup -o memory none \(hierarchy)"
        let group = "\(hierarchy)/\(prefix)-$$"
        let launcher = [
            "sh", "-ec", "mkdir \(group); cd \(group); \(limit); echo $$ >cgroup.procs; cd /; exec \"$@\"", "sh",
            "unshare", "--mount", "--cgroup", "sh", "-ec", "umount -l \(hierarchy); \(mount); exec \"$@\"", "sh",
        ]
        var failure: (any Error)?
        do { try await withWorkspace { try await body($0, launcher) } } catch { failure = error }
        try await withWorkspace { workspace in
            let removal = "for g in \(hierarchy)/\(prefix)-*; do [ ! -d $g ] || find $g -depth -type d -delete; done"
            try await eventually("the cgroups are removed", within: 10) {
                try await workspace.run(["sh", "-ec", removal]).status == 0
            }
        }
        if let failure { throw failure }
    }
}
