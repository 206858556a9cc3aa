internal import Files
internal import Glibc
internal import Isolation

/// A cgroup that is created before a step's runtime, so that the runtime can start inside it.
///
/// Moving a running process into a cgroup waits for an RCU grace period, 10 ms or more, unless another was just moved
/// (cgroup_threadgroup_rwsem in the kernel's cgroup.c). A process avoids that wait if it is cloned into its cgroup
/// (CLONE_INTO_CGROUP, v2) or moves itself while single-threaded (`tasks`, v1).
struct StepCgroup {
    /// The `tasks` files of the v1 cgroups.
    var taskFiles: [String]?
    /// The directory of the v2 cgroup.
    var group: FileDescriptor?

    /// Creates the cgroup; returns nil on failure, so that the runtime tries itself and reports the error.
    ///
    /// `rules` lists the allowed device access; nil allows everything.
    static func make(_ cgroup: Cgroup, devices rules: [DeviceRule]?) -> StepCgroup? {
        let placement = Cgroup.isUnified ? unified(cgroup, rules) : split(cgroup, rules)
        if placement == nil { cgroup.remove() }
        return placement
    }

    private static func unified(_ cgroup: Cgroup, _ rules: [DeviceRule]?) -> StepCgroup? {
        let path = Cgroup.root + cgroup.path
        guard makeDirectories(path, below: Cgroup.root, each: { _ in true }) else { return nil }
        if ["/memory.events", "/cpu.weight", "/pids.max"].contains(where: { access(path + $0, F_OK) != 0 }) {
            cgroup.enableControllers { write([$0], to: $1) }
        }
        guard let group = try? FileDescriptor.open(path, O_RDONLY | O_DIRECTORY) else { return nil }
        if let rules, (try? DeviceRule.enforce(rules, in: group)) == nil { return nil }
        return StepCgroup(group: group)
    }

    private static func split(_ cgroup: Cgroup, _ rules: [DeviceRule]?) -> StepCgroup? {
        var files: [String] = []
        for hierarchy in Cgroup.v1Hierarchies {
            let root = "\(Cgroup.root)/\(hierarchy)"
            // A cpuset without CPUs and memory nodes accepts no processes (cgroup-v1/cpusets).
            let isReady = makeDirectories(root + cgroup.path, below: root) { directory in
                !hierarchy.contains("cpuset") || ["cpuset.cpus", "cpuset.mems"].allSatisfy { inherit($0, directory) }
            }
            guard isReady else { return nil }
            if let rules, hierarchy.split(separator: ",").contains("devices") {
                guard write(["a"], to: "\(root)\(cgroup.path)/devices.deny"),
                    write(rules.map(\.line), to: "\(root)\(cgroup.path)/devices.allow")
                else { return nil }
            }
            files.append("\(root)\(cgroup.path)/tasks")
        }
        return files.isEmpty ? nil : StepCgroup(taskFiles: files)
    }

    /// Creates `path` and its missing parents; `each` initializes a new directory and returns false on failure.
    private static func makeDirectories(_ path: String, below root: String, each: (String) -> Bool) -> Bool {
        if mkdir(path, 0o755) == 0 { return each(path) }
        if errno == EEXIST { return true }
        guard errno == ENOENT, path.utf8.count > root.utf8.count, let end = path.lastIndex(of: "/"),
            makeDirectories(String(path[..<end]), below: root, each: each), mkdir(path, 0o755) == 0 || errno == EEXIST
        else { return false }
        return each(path)
    }

    /// Copies the parent's value of `file` to a cgroup in which it is empty.
    private static func inherit(_ file: String, _ directory: String) -> Bool {
        // The file does not exist above the hierarchy's root.
        guard let own = FileDescriptor.text(at: "\(directory)/\(file)") else { return false }
        if own.contains(where: { !$0.isWhitespace }) { return true }
        // Another step may have just created the parent and not yet set its value.
        guard inherit(file, "\(directory)/.."),
            let value = FileDescriptor.text(at: "\(directory)/../\(file)")
        else { return false }
        return write([value], to: "\(directory)/\(file)")
    }

    /// Writes each text with a separate write(2), as cgroup files require.
    static func write(_ texts: [String], to path: String) -> Bool {
        guard let file = try? FileDescriptor.open(path, O_WRONLY) else { return false }
        return texts.allSatisfy { (try? file.writeAll(Array($0.utf8), name: path)) != nil }
    }
}
