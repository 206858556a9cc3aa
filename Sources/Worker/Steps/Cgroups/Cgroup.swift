internal import Files
internal import Glibc
internal import Processes

/// The control groups of one path, in every hierarchy that the node has: v2, or v1 with its several ones.
struct Cgroup: Sendable {
    static let root = "/sys/fs/cgroup"
    /// Deepest nesting below a step's group that is looked at.
    private static let depthMax = 16

    /// Such as `/peerbuild-1a2b/step-7`.
    let path: String

    /// Why runtimes refuse a v1 node: its v2 hierarchy beside v1 has controllers.
    ///
    /// It is hidden from them then.
    static let isHybridWithControllers: Bool = {
        guard let text = FileDescriptor.text(at: "\(root)/unified/cgroup.controllers") else { return false }
        return text.contains { !$0.isWhitespace }
    }()

    /// Whether the node has v2 groups only.
    static let isUnified = access("\(root)/cgroup.controllers", F_OK) == 0

    /// The v1 hierarchies, by the names of their directories.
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

    /// The processes in the cgroups and below them.
    var processes: Set<pid_t> {
        var pids: Set<pid_t> = []
        for directory in directories { Self.collect(directory, depth: 0, into: &pids) }
        return pids
    }

    /// Kills every process in the groups; gives how many were found.
    @discardableResult
    func killAll() -> Int {
        var pids: Set<pid_t> = []
        for directory in directories {
            _ = StepCgroup.write(["1"], to: "\(directory)/cgroup.kill")
            Self.collect(directory, depth: 0, into: &pids)
        }
        for pid in pids { Glibc.kill(pid, SIGKILL) }
        return pids.count
    }

    /// Kills a container; a rootless node may have no groups, but all in it end with the runtime's child.
    func killAll(startedBy runtime: ChildProcess) {
        if killAll() == 0, UserNamespace.current != nil { runtime.killChildren() }
    }

    /// Removes the groups with those below; true when none is left.
    @discardableResult
    func remove() -> Bool {
        var isEmpty = true
        for hierarchy in [""] + Self.entries(of: Self.root).map({ "/" + $0 }) {
            let directory = Self.root + hierarchy + path
            // Nearly all have none below: looking for one costs more than the removal.
            if rmdir(directory) == 0 || errno == ENOENT || errno == ENOTDIR { continue }
            Self.removeTree(directory, depth: 0)
            if Self.isDirectory(directory) { isEmpty = false }
        }
        return isEmpty
    }

    /// Kills until nothing is left and removes the groups; gives up after `rounds` of 10 ms.
    func destroy(rounds: Int) {
        for _ in 0..<rounds {
            killAll()
            if remove() { return }
            poll(nil, 0, 10)
        }
    }

    /// Attempts to kill what is left in groups that should be empty, of 10 ms each.
    private static let killAttemptsMax = 300

    /// Removes groups whose processes have ended, and kills what has not.
    func removeOrKill() {
        if !remove() { destroy(rounds: Self.killAttemptsMax) }
    }

    private static func collect(_ directory: String, depth: Int, into pids: inout Set<pid_t>) {
        let text = FileDescriptor.text(at: "\(directory)/cgroup.procs") ?? ""
        pids.formUnion(text.split(separator: "\n").compactMap { pid_t($0) })
        guard depth < depthMax else { return }
        for entry in entries(of: directory) where isDirectory("\(directory)/\(entry)") {
            collect("\(directory)/\(entry)", depth: depth + 1, into: &pids)
        }
    }

    private static func removeTree(_ directory: String, depth: Int) {
        if depth < depthMax {
            for entry in entries(of: directory) where isDirectory("\(directory)/\(entry)") {
                removeTree("\(directory)/\(entry)", depth: depth + 1)
            }
        }
        rmdir(directory)
    }

    private static func isDirectory(_ path: String) -> Bool { stat.of(path)?.isDirectory == true }

    private static func entries(of path: String) -> [String] { DirectoryListing.names(path) ?? [] }

    /// The group below a step's own in which a runtime that makes groups itself runs the step.
    static let innerName = "container"
    /// Version 1 has these shares by default and at most, version 2 these weights.
    private static let shares = (usual: 1_024, most: 262_144)
    private static let weights = (usual: 100, most: 10_000)

    var inner: Cgroup { Cgroup(path: path + "/" + Self.innerName) }

    /// Gives a group of version 2 the memory, cpu and pids controllers: each group above has to hand them down.
    ///
    /// `write` puts a text into a file, and says whether the kernel took it.
    func enableControllers(_ write: (_ text: String, _ file: String) -> Bool) {
        for ancestor in ancestors {
            let file = Self.root + ancestor.path + "/cgroup.subtree_control"
            // A group with processes refuses memory. It would take `cpu`, and the groups below it no process after that
            // (cgroup-v2.rst, "Threads").
            guard write("+memory", file) else { return }
            _ = write("+cpu", file)
            _ = write("+pids", file)
        }
    }

    /// Lets the group have the processor time of `weight` usual ones, or the `shares` that its build asks for if not 0.
    func setCPUWeight(_ weight: Int, shares asked: UInt64, isUnified: Bool, _ write: (_ text: String, _ file: String) -> Bool)
    {
        guard weight > 1 || asked > 0 else { return }
        let shares = min(asked > 0 ? max(2, Int(clamping: asked)) : weight * Self.shares.usual, Self.shares.most)
        guard isUnified else {
            _ = write("\(shares)", "\(Self.root)/cpu\(path)/cpu.shares")
            return
        }
        let scaled = min(max(1, shares * Self.weights.usual / Self.shares.usual), Self.weights.most)
        _ = write("\(scaled)", "\(Self.root)\(path)/cpu.weight")
    }
}
