internal import Files
internal import Glibc
internal import Processes

/// A cgroup path, in the v2 hierarchy or in all v1 hierarchies.
struct Cgroup: Sendable {
    static let root = "/sys/fs/cgroup"
    /// The maximum depth to which child cgroups are visited.
    private static let depthMax = 16

    /// The path below the hierarchy's root, such as `/peerbuild-1a2b/step-7`.
    let path: String

    /// Whether a v2 hierarchy with controllers exists beside v1; runtimes reject that, so `HiddenMounts` hides it.
    static let isHybridWithControllers: Bool = {
        guard let text = FileDescriptor.text(at: "\(root)/unified/cgroup.controllers") else { return false }
        return text.contains { !$0.isWhitespace }
    }()

    /// Whether the host has only cgroup v2.
    static let isUnified = access("\(root)/cgroup.controllers", F_OK) == 0

    /// The directory names of the v1 hierarchies.
    static let v1Hierarchies = entries(of: root).filter {
        isDirectory("\(root)/\($0)") && access("\(root)/\($0)/tasks", F_OK) == 0
    }.sorted()

    /// The directories that exist for the path.
    private var directories: [String] {
        let candidates = [Self.root] + Self.entries(of: Self.root).map { "\(Self.root)/\($0)" }
        return candidates.map { $0 + path }.filter(Self.isDirectory)
    }

    /// The cgroups above this one, from the root down.
    var ancestors: [Cgroup] {
        let names = path.split(separator: "/")
        return names.indices.map { Cgroup(path: names[..<$0].map { "/" + $0 }.joined()) }
    }

    /// The path of one of a controller's files.
    func file(_ name: String, of controller: String, isUnified: Bool = Self.isUnified) -> String {
        Self.root + (isUnified ? "" : "/" + controller) + path + "/" + name
    }

    var memoryLimitFile: String { file(Self.isUnified ? "memory.max" : "memory.limit_in_bytes", of: "memory") }
    var pidsLimitFile: String { file("pids.max", of: "pids") }

    /// The CPU time of all processes that have run in the cgroup and below it; nil if it is not measured.
    var cpuTime: Duration? {
        let path = file(Self.isUnified ? "cpu.stat" : "cpuacct.usage", of: "cpuacct")
        let words = FileDescriptor.text(at: path)?.split(whereSeparator: \.isWhitespace) ?? []
        guard Self.isUnified else { return words.first.flatMap { Int64($0) }.map { .nanoseconds($0) } }
        return words.drop { $0 != "usage_usec" }.dropFirst().first.flatMap { Int64($0) }.map { .microseconds($0) }
    }

    /// The processes in the cgroups and below them.
    var processes: Set<pid_t> {
        let lists = directories.flatMap { Self.tree($0) }.compactMap { FileDescriptor.text(at: "\($0)/cgroup.procs") }
        return Set(lists.flatMap { $0.split(separator: "\n") }.compactMap { pid_t($0) })
    }

    /// Kills all processes in the cgroup and below it; returns how many were found.
    @discardableResult
    func killAll() -> Int {
        for directory in directories { _ = StepCgroup.write(["1"], to: "\(directory)/cgroup.kill") }
        let pids = processes
        for pid in pids { Glibc.kill(pid, SIGKILL) }
        return pids.count
    }

    /// Kills a container; on a rootless node without cgroups, it kills the runtime's child, which ends all others.
    func killAll(startedBy runtime: ChildProcess) {
        if killAll() == 0, UserNamespace.current != nil { runtime.killChildren() }
    }

    /// Removes the cgroup and its children from all hierarchies; returns true if nothing is left.
    @discardableResult
    func remove() -> Bool {
        var isEmpty = true
        for hierarchy in [""] + Self.entries(of: Self.root).map({ "/" + $0 }) {
            let directory = Self.root + hierarchy + path
            // Most cgroups have no children, and listing them costs more than trying the removal.
            if rmdir(directory) == 0 || errno == ENOENT || errno == ENOTDIR { continue }
            for child in Self.tree(directory).reversed() { rmdir(child) }
            if Self.isDirectory(directory) { isEmpty = false }
        }
        return isEmpty
    }

    /// Kills all processes and removes the cgroup, retrying up to `rounds` times at 10 ms intervals.
    func destroy(rounds: Int) {
        for _ in 0..<rounds {
            killAll()
            if remove() { return }
            poll(nil, 0, 10)
        }
    }

    /// The number of attempts, 10 ms apart, to empty a cgroup that should already be empty.
    private static let killAttemptsMax = 300

    /// Removes the cgroup, first killing any processes that remain in it.
    func removeOrKill() {
        if !remove() { destroy(rounds: Self.killAttemptsMax) }
    }

    /// Returns a directory and all directories below it, parents first.
    private static func tree(_ directory: String, depth: Int = 0) -> [String] {
        let children = depth < depthMax ? entries(of: directory).map { "\(directory)/\($0)" }.filter(isDirectory) : []
        return [directory] + children.flatMap { tree($0, depth: depth + 1) }
    }

    private static func isDirectory(_ path: String) -> Bool { stat.of(path)?.isDirectory == true }

    private static func entries(of path: String) -> [String] { DirectoryListing.names(path) ?? [] }

    /// The name of the child cgroup in which a runtime that manages cgroups itself runs the step.
    static let innerName = "container"
    /// The default and maximum of `cpu.shares` (v1) and of `cpu.weight` (v2).
    private static let shares = (usual: 1_024, most: 262_144)
    private static let weights = (usual: 100, most: 10_000)

    var inner: Cgroup { Cgroup(path: path + "/" + Self.innerName) }

    /// Enables the memory, cpu and pids controllers in all ancestors of a v2 cgroup.
    ///
    /// `write` writes a text to a file and returns whether the kernel accepted it.
    func enableControllers(_ write: (_ text: String, _ file: String) -> Bool) {
        for ancestor in ancestors {
            let file = Self.root + ancestor.path + "/cgroup.subtree_control"
            // A cgroup with processes rejects `memory`. It would accept `cpu`, but its children could then take no
            // processes (cgroup-v2.rst, "Threads").
            guard write("+memory", file) else { return }
            _ = write("+cpu", file)
            _ = write("+pids", file)
        }
    }

    /// Sets the CPU weight to `weight` times the default, or to the build's `shares` if they are not 0.
    func setCPUWeight(
        _ weight: Int = 1, shares requested: UInt64, isUnified: Bool = Self.isUnified,
        _ write: (_ text: String, _ file: String) -> Bool = { StepCgroup.write([$0], to: $1) }
    ) {
        guard weight > 1 || requested > 0 else { return }
        let shares = min(
            requested > 0 ? max(2, Int(clamping: requested)) : weight * Self.shares.usual, Self.shares.most)
        let scaled = min(max(1, shares * Self.weights.usual / Self.shares.usual), Self.weights.most)
        let (name, value): (String, Int) = isUnified ? ("cpu.weight", scaled) : ("cpu.shares", shares)
        _ = write("\(value)", file(name, of: "cpu", isUnified: isUnified))
    }
}
